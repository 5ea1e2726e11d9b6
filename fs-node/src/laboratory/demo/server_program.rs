//! Runs the program `dlm-server` for the demo and the benchmark, if this build does not link a lock server.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{anyhow, bail};
use dlm_admin::terminal::Stderr;

const PROGRAM: &str = "dlm-server";

/// Builds the command for a single in-memory server. Prefers the program in the directory of `own_path` to one on
/// `PATH`.
pub(super) fn command(own_path: &Path, listen: SocketAddr) -> Command {
    let beside = own_path.with_file_name(PROGRAM);
    let mut command = Command::new(if beside.is_file() {
        beside
    } else {
        PROGRAM.into()
    });
    command.args(["--listen", &listen.to_string()]);
    // The environment may configure a real server, whose cluster and data the demo must not touch.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("DLM_SERVER_") || text.starts_with("GLOCKWORK_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Runs the server until it exits, and forwards its log. Calls `ready` when the log shows its address.
pub(super) fn run(mut command: Command, ready: impl FnOnce(SocketAddr)) -> anyhow::Result<()> {
    let started = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn();
    let mut server = started.map_err(|error| {
        anyhow!("cannot start {PROGRAM}: {error}; install it beside fs-node or on PATH")
    })?;
    let log = BufReader::new(server.stderr.take().expect("the log is piped"));
    let mut ready = Some(ready);
    for line in log.lines().map_while(Result::ok) {
        if let Some((_, address)) = line.split_once("serving on ")
            && let Ok(address) = address.parse()
            && let Some(ready) = ready.take()
        {
            ready(address);
        }
        Stderr::line(line);
    }
    let status = server.wait()?;
    if !status.success() {
        bail!("{PROGRAM} ended with {status}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_beside_this_one_is_preferred() {
        let directory = tempfile::tempdir().unwrap();
        let [own, beside] = ["fs-node", PROGRAM].map(|name| directory.path().join(name));
        let listen = "127.0.0.1:0".parse().unwrap();
        assert_eq!(command(&own, listen).get_program(), PROGRAM);
        std::fs::write(&beside, "").unwrap();
        assert_eq!(command(&own, listen).get_program(), beside);
    }

    #[test]
    fn the_address_and_the_exit_status_are_reported() {
        let mut server = Command::new("sh");
        server.args(["-c", "echo INFO serving on 127.0.0.1:7 >&2; exit 3"]);
        let mut port = 0;
        let error = run(server, |address| port = address.port()).unwrap_err();
        assert_eq!(port, 7);
        assert!(error.to_string().ends_with("status: 3"), "{error}");
    }

    #[test]
    fn a_missing_program_is_explained() {
        let error = run(Command::new("/nowhere/dlm-server"), drop).unwrap_err();
        assert!(error.to_string().contains("install it"), "{error}");
    }
}
