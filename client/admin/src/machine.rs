//! Reads this host's settings file, which gives all client programs their default servers and certificates. Also has
//! the file and systemd helpers of the commands that set up a host, such as `dlm cluster init`.
//!
//! "A line for the user" means that an error's text is one line, ready to print.

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;
use std::process::Command;

use atomic_write_file::AtomicWriteFile;
use atomic_write_file::unix::OpenOptionsExt as _;
use glockwork_proto::text_file::{self, NOT_UTF8, Unreadable};

/// The directory with the settings of the systemd units that our Debian packages install.
pub const DIRECTORY: &str = "/etc/glockwork";
/// The settings file in that directory, which `dlm` and `fs-node` read.
pub const SETTINGS_NAME: &str = "client.conf";

/// The advice for the operator of a cluster with two servers.
pub const TWO_SERVERS: &str = "\
With two lock servers, all hosts wait while either is down. Add a third.
It can run on a small host, and needs no shared disk.\n";

/// The environment variables for which the settings file can give a default.
const VARIABLES: [&str; 6] = [
    "GLOCKWORK_ENDPOINTS",
    "GLOCKWORK_TLS_CA",
    "GLOCKWORK_TLS_CERT",
    "GLOCKWORK_TLS_KEY",
    "GLOCKWORK_NODE_LISTEN",
    "GLOCKWORK_NODE_ADVERTISE",
];
const SETTINGS_BYTES_MAX: u64 = 64 << 10;

/// Default values, keyed by the name of their environment variable.
pub type Settings = BTreeMap<&'static str, String>;

/// Reads the settings file that `GLOCKWORK_CONFIG` names, or else this host's settings file if there is one.
///
/// # Errors
/// A line for the user.
pub fn settings() -> io::Result<Settings> {
    match env::var_os("GLOCKWORK_CONFIG").filter(|path| !path.is_empty()) {
        Some(path) => read(Path::new(&path)),
        None => own_settings(),
    }
}

/// Reads this host's settings file and ignores `GLOCKWORK_CONFIG`, as a systemd unit without variables does.
///
/// # Errors
/// A line for the user.
pub fn own_settings() -> io::Result<Settings> {
    let path = Path::new(DIRECTORY).join(SETTINGS_NAME);
    // A directory that only the server's user may search must not stop other users' commands.
    match path.exists() {
        true => read(&path),
        false => Ok(Settings::new()),
    }
}

fn read(path: &Path) -> io::Result<Settings> {
    let text = text_file::read(path, SETTINGS_BYTES_MAX).map_err(|why| match why {
        Unreadable::Io(error) => {
            format!(" {error}; name another file in GLOCKWORK_CONFIG, or /dev/null for none")
        }
        Unreadable::TooLong => {
            format!(" it has over {SETTINGS_BYTES_MAX} bytes; is it the right file?")
        }
        Unreadable::NotUtf8 { line } => format!("{line}: {NOT_UTF8}"),
    });
    let parsed = text.and_then(|text| parse(&text));
    parsed.map_err(|why| io::Error::other(format!("{}:{why}", path.display())))
}

fn parse(text: &str) -> Result<Settings, String> {
    let mut settings = Settings::new();
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let line = line.split(" #").next().unwrap_or_default().trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(why) = text_file::pasted(line, 0) {
            return Err(format!("{number}: {why}"));
        }
        let setting = line.trim_start_matches("export ").split_once('=');
        let known = setting.and_then(|(name, value)| {
            let is_match = |known: &&str| known.eq_ignore_ascii_case(name.trim());
            Some((VARIABLES.into_iter().find(is_match)?, value))
        });
        let wrong = || {
            format!(
                "{number}: write NAME=VALUE, with one of {}",
                VARIABLES.join(", ")
            )
        };
        let (name, value) = known.ok_or_else(wrong)?;
        let value = value.trim().trim_matches(['"', '\'']).trim_end_matches(',');
        settings.insert(name, value.to_owned());
    }
    settings.retain(|_, value| !value.is_empty());
    Ok(settings)
}

/// Who may read a file.
#[derive(Clone, Copy, Debug)]
pub enum Readers {
    /// Only this process's user.
    Owner,
    /// Also the group with this number.
    Group(u32),
    /// Every user.
    All,
}

/// Replaces a file unless it already has this text and these readers. A crash leaves the old file or the new one.
///
/// # Errors
/// A line for the user.
pub fn put(path: &Path, text: &str, readers: Readers) -> io::Result<()> {
    let (mode, group) = match readers {
        Readers::Owner => (0o600, None),
        Readers::Group(group) => (0o640, Some(group)),
        Readers::All => (0o644, None),
    };
    let has_rights = |now: fs::Metadata| {
        now.mode() & 0o777 == mode && group.is_none_or(|group| group == now.gid())
    };
    if fs::read(path).is_ok_and(|old| old == text.as_bytes())
        && path.metadata().is_ok_and(has_rights)
    {
        return Ok(());
    }
    replace(path, text, None, group, mode)
        .map_err(|error| io::Error::other(format!("cannot write {}: {error}", path.display())))
}

/// Replaces a file atomically and durably. `None` stands for this process's user or group.
///
/// # Errors
/// The operating system's error, without the path.
pub fn replace(
    path: &Path,
    text: &str,
    user: Option<u32>,
    group: Option<u32>,
    mode: u32,
) -> io::Result<()> {
    // The new file stays private until it has its owner. The commit syncs the file and its directory.
    let mut file = AtomicWriteFile::options()
        .mode(0o600)
        .preserve_mode(false)
        .preserve_owner(false)
        .open(path)?;
    fchown(file.as_file(), user, group)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.write_all(text.as_bytes())?;
    file.commit()
}

/// Deletes a file or a whole directory, if it exists.
///
/// # Errors
/// A line for the user.
pub fn delete(path: &Path) -> io::Result<()> {
    let deleted = match path.is_dir() {
        true => fs::remove_dir_all(path),
        false => fs::remove_file(path),
    };
    deleted.or_else(|error| match error.kind() {
        ErrorKind::NotFound => Ok(()),
        _ => Err(io::Error::other(format!(
            "cannot delete {}: {error}",
            path.display()
        ))),
    })
}

/// Makes the links that `systemctl enable` has created durable.
///
/// # Errors
/// The operating system's error.
pub fn sync() -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open("/etc/systemd/system")?)?)
}

/// Checks that systemd runs and has the `unit`, which comes with the `package`.
///
/// # Errors
/// A line for the user.
pub fn check_systemd(unit: &str, package: &str) -> io::Result<()> {
    if !Path::new("/run/systemd/system").exists() {
        let why = "this host does not run systemd; set it up manually, as described in docs/servers.md \
            and docs/mount.md";
        return Err(io::Error::other(why));
    }
    let missing = |_| {
        io::Error::other(format!(
            "there is no unit {unit}; install the package {package}"
        ))
    };
    systemctl(&["cat", unit]).map_err(missing)
}

/// Runs systemctl, and waits for it.
///
/// # Errors
/// A line for the user, with systemctl's error message.
pub fn systemctl(arguments: &[&str]) -> io::Result<()> {
    let why = match Command::new("systemctl")
        .arg("--quiet")
        .args(arguments)
        .output()
    {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr)
            .trim()
            .replace('\n', " "),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!(
        "systemctl {}: {why}",
        arguments.join(" ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_parser_accepts_shell_syntax_and_reports_bad_lines() {
        let text = "\u{feff}# ours\nexport glockwork_endpoints = \"a:1,b:1,\" # two\n\nGLOCKWORK_TLS_CA=\n";
        assert_eq!(
            parse(text).unwrap(),
            [(VARIABLES[0], "a:1,b:1".into())].into()
        );
        for (line, why) in [
            ("GLOCKWORK_ENDPOINT=a:1", "2: write NAME=VALUE"),
            ("a:1", "2: write NAME=VALUE"),
            (
                "GLOCKWORK_TLS_CA=\u{201c}a\u{201d}",
                "2: this line has a typographic quote",
            ),
        ] {
            let said = parse(&format!("\n{line}")).unwrap_err();
            assert!(said.starts_with(why), "{said}");
        }
    }

    #[test]
    fn a_file_is_replaced_only_if_its_text_or_its_readers_differ() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let put = |text, readers| {
            put(&path, text, readers).unwrap();
            let now = path.metadata().unwrap();
            (now.ino(), now.mode() & 0o777)
        };
        let first = put("a", Readers::All);
        assert_eq!(put("a", Readers::All), first);
        assert_eq!(put("a", Readers::Owner).1, 0o600);
        put("b", Readers::Owner);
        assert_eq!(fs::read(&path).unwrap(), b"b");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }
}
