//! Parsers for single settings. Each error is one line that explains what to write, without the setting's name.

use std::fmt::Display;
use std::net::IpAddr;
use std::path::PathBuf;

use dlm_core::ServerId;
use dlm_core::cluster::Endpoint;
use dlm_server_lib::durations::LEASE_MS_MAX;
use glockwork_common::whole::{milliseconds, seconds};
use glockwork_net::address;

/// The longest time limit for a fence command: a day, enough for an operator to pull the plug by hand.
const FENCE_SECONDS_MAX: u64 = 86_400;

/// What `--check` prints in place of the fence command's arguments, which often hold a password.
pub(super) const HIDDEN: &str = " (arguments hidden)";

pub(super) fn server(text: &str) -> Result<ServerId, String> {
    match text.parse() {
        Ok(number @ 1..) => Ok(ServerId(number)),
        _ => Err(format!(
            "\"{text}\" is not a valid server number; numbers start at 1"
        )),
    }
}

/// Parses a `HOST:PORT` that others can connect to.
pub(super) fn endpoint(text: &str) -> Result<Endpoint, String> {
    let wrong = |why: &dyn Display| {
        format!(
            "\"{text}\" is not HOST:PORT ({why}); write it as in dlm1.example:7170 or [::1]:7170"
        )
    };
    let (host, port) = text
        .rsplit_once(':')
        .ok_or_else(|| wrong(&"there is no port"))?;
    let digits = port.bytes().all(|each| each.is_ascii_digit());
    if !digits || !matches!(port.parse::<u16>(), Ok(1..)) {
        return Err(wrong(&"a port is a number from 1 to 65535"));
    }
    let address = match host.strip_prefix('[') {
        Some(rest) => {
            let inner = rest.strip_suffix(']').and_then(address::ipv6);
            let (inner, _zone) =
                inner.ok_or_else(|| wrong(&"there is no IPv6 address in the brackets"))?;
            Some(IpAddr::V6(inner))
        }
        None if host.contains(':') => {
            return Err(wrong(&"an IPv6 address must be in brackets"));
        }
        None => host.parse().ok(),
    };
    let is_of_name = |each: char| each.is_ascii_alphanumeric() || "-._".contains(each);
    if address.is_none() && (host.is_empty() || !host.chars().all(is_of_name)) {
        return Err(wrong(
            &"a host may have only letters, digits, dots and hyphens",
        ));
    }
    if address.is_some_and(|address| address.is_unspecified()) {
        return Err(format!(
            "clients cannot connect to {text}; give the address at which they reach this server"
        ));
    }
    Endpoint::new(text).map_err(|why| wrong(&why))
}

pub(super) fn peer(text: &str) -> Result<(ServerId, Endpoint), String> {
    let (number, at) = text
        .split_once('=')
        .ok_or_else(|| format!("\"{text}\" is not N=HOST:PORT, such as 2=dlm2.example:7170"))?;
    Ok((server(number.trim())?, endpoint(at.trim())?))
}

pub(super) fn switch(text: &str) -> Result<bool, String> {
    text.to_ascii_lowercase()
        .parse()
        .map_err(|_| format!("\"{text}\" is neither true nor false"))
}

pub(super) fn fence_seconds(text: &str) -> Result<u64, String> {
    seconds(1..=FENCE_SECONDS_MAX)(text).map_err(|advice| invalid(text, &advice))
}

pub(super) fn lease_ms(text: &str) -> Result<u64, String> {
    milliseconds(1..=LEASE_MS_MAX)(text).map_err(|advice| invalid(text, &advice))
}

pub(super) fn silence_ms(text: &str) -> Result<u64, String> {
    milliseconds(0..=LEASE_MS_MAX)(text).map_err(|advice| invalid(text, &advice))
}

fn invalid(text: &str, advice: &str) -> String {
    format!("\"{text}\" is invalid; {advice}")
}

/// Parses the log's format.
pub(super) fn is_json(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "text" => Ok(false),
        "json" => Ok(true),
        _ => Err(format!("\"{text}\" is neither text nor json")),
    }
}

/// Parses the URL of a trace collector, which must use plain HTTP/2.
pub(super) fn collector(text: &str) -> Result<String, String> {
    let rest = text.strip_prefix("http://").ok_or_else(|| {
        format!("\"{text}\" is not a collector's address; write http://HOST:PORT, such as http://127.0.0.1:4317")
    })?;
    endpoint(rest.strip_suffix('/').unwrap_or(rest))?;
    Ok(text.into())
}

pub(super) fn path(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() {
        return Err("the path is empty".into());
    }
    Ok(text.into())
}

/// Parses the path of a directory, which need not exist yet.
pub(super) fn directory(text: &str) -> Result<PathBuf, String> {
    let path = path(text)?;
    if path.exists() && !path.is_dir() {
        return Err(format!(
            "{text} is not a directory; name a directory, or a path where one can be created"
        ));
    }
    Ok(path)
}

/// Splits a command line as a shell does. Checks at startup that the program exists, because it first runs when a
/// node is already dead.
pub(super) fn command(text: &str) -> Result<(PathBuf, Vec<String>), String> {
    if text.ends_with(HIDDEN) {
        return Err("--check has left out the command's arguments; write them again".into());
    }
    let words =
        shlex::split(text).ok_or("the command has an unclosed quote or a trailing backslash")?;
    let mut words = words.into_iter();
    let program = words.next().map(PathBuf::from);
    let program = program.ok_or("the command is empty; write PROGRAM ARG...")?;
    if which::which(&program).is_err() {
        // The first word may be `PASSWORD=...`, or the whole line in quotes.
        let program = program.to_string_lossy();
        let shown = match program.split_once(|c: char| c == '=' || c.is_whitespace()) {
            Some((start, _)) => format!("{start}..."),
            None => program.into_owned(),
        };
        return Err(format!(
            "there is no executable program {shown}; give its path"
        ));
    }
    Ok((program, words.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints() {
        for good in [
            "dlm1.example:7170",
            "dlm_1:1",
            "10.0.0.1:65535",
            "[2001:db8::1]:7170",
            "[fe80::1%eth0]:7170",
            "localhost:7170",
        ] {
            assert_eq!(endpoint(good).unwrap().as_str(), good);
        }
        let long = format!("{}:7170", "a".repeat(300));
        for bad in [
            "dlm1.example",
            "dlm1.example:",
            "dlm1.example:0",
            "dlm1.example:70000",
            ":7170",
            "http://dlm1:7170",
            "::1:7170",
            "[dlm1]:7170",
            "[::1:7170",
            "0.0.0.0:7170",
            "[::]:7170",
            "dlm 1:7170",
            "dlm1:+70",
            "",
            &long,
        ] {
            let error = endpoint(bad).unwrap_err();
            assert!(!error.contains('\n'), "{error}");
        }
    }

    #[test]
    fn server_ids_start_at_one() {
        assert_eq!(server("1"), Ok(ServerId(1)));
        for bad in ["0", "-1", "", "one", "99999999999999999999"] {
            assert!(server(bad).is_err(), "{bad}");
        }
        assert!(peer("2=a:1").is_ok() && peer("0=a:1").is_err() && peer("a:1").is_err());
    }

    #[test]
    fn commands_are_split_and_their_program_must_exist() {
        let (program, args) = command("sh -c 'fence \"$1\"' --").unwrap();
        assert_eq!(program, PathBuf::from("sh"));
        assert_eq!(args, ["-c", "fence \"$1\"", "--"]);
        assert!(command("/bin/sh").is_ok());
        for bad in [
            "",
            "  ",
            "sh 'open",
            "no-such-program-anywhere",
            "/",
            "/etc/passwd",
        ] {
            assert!(command(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn collector_urls_and_log_formats_are_validated() {
        for good in ["http://127.0.0.1:4317", "http://otel.example:4317/"] {
            assert_eq!(collector(good).unwrap(), good);
        }
        for bad in [
            "127.0.0.1:4317",
            "https://a:4317",
            "http://a",
            "http://a:1/v1",
            "",
        ] {
            assert!(collector(bad).is_err(), "{bad}");
        }
        assert_eq!(is_json("json"), Ok(true));
        assert_eq!(is_json("JSON"), Ok(true));
        assert!(is_json("xml").is_err());
    }

    #[test]
    fn numbers_have_bounds() {
        for bad in ["0", "-5", "1.5", "86401", "99999999999999999999", "5ms", ""] {
            assert!(fence_seconds(bad).is_err(), "{bad}");
        }
        assert!(lease_ms("0").is_err() && lease_ms("3600001").is_err());
        assert_eq!(lease_ms("3600000"), Ok(3_600_000));
        assert_eq!((lease_ms("5s"), fence_seconds("2m")), (Ok(5000), Ok(120)));
        assert!(switch("yes").is_err());
    }
}
