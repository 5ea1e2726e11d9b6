//! Checks file permissions against the user of the systemd unit `dlm-server.service`. Without these checks, a command
//! could succeed when it is run as root, and the service would then fail to start. Or other users could read the
//! service's passwords.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use dlm_server::tls::TlsFiles;

/// The unit's settings file, and its default user.
const UNIT_SETTINGS: &str = "/etc/glockwork/dlm-server.toml";
const UNIT_USER: &str = "glockwork";

pub(crate) fn is_units_file(config: &Path) -> bool {
    path::absolute(config).is_ok_and(|path| path == Path::new(UNIT_SETTINGS))
}

fn output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    let text = output.map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&text).trim().to_owned()
}

/// Asks systemd, because the operator may have given the unit another user, or further groups.
fn setting(name: &str) -> String {
    output(
        "systemctl",
        &["show", "--value", "--property", name, "dlm-server.service"],
    )
}

fn user() -> String {
    let user = Some(setting("User")).filter(|user| !user.is_empty());
    user.unwrap_or_else(|| UNIT_USER.into())
}

/// Returns a warning if users other than the server's user may read its settings file.
pub(crate) fn exposed(config: &Path) -> Option<String> {
    let (file, user) = (config.metadata().ok()?, user());
    let group_has_others = || {
        let group = output("getent", &["group", &file.gid().to_string()]);
        // The first field is the group's name, and the fourth has its members.
        let mut names = group
            .split(':')
            .step_by(3)
            .flat_map(|field| field.split(','));
        group.is_empty() || names.any(|name| !["", "root", &user].contains(&name))
    };
    let is_exposed = file.mode() & 0o004 != 0 || file.mode() & 0o040 != 0 && group_has_others();
    (file.is_file() && is_exposed).then(|| {
        format!(
            "{}: other users can read it, and any fence's password in it; run chmod 600 on it, and chown it to the \
             server's user ({user} for dlm-server.service)",
            config.display()
        )
    })
}

/// Changes the owner of the files that root has created in a data directory to the directory's owner.
pub(crate) fn give_to_owner(dir: &Path) -> io::Result<()> {
    let owner = dir.metadata()?;
    if owner.uid() == 0 || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let file = entry.metadata()?;
        if file.is_dir() {
            give_to_owner(&entry.path())?;
        } else if file.uid() == 0 && file.nlink() == 1 {
            lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(())
}

/// Returns a warning for each unreadable file, or no warnings if this process cannot act as the unit's user.
pub(crate) fn unreadable(files: &TlsFiles) -> Vec<String> {
    let (user, groups) = (user(), setting("SupplementaryGroups"));
    let passes = |test: &str, path: &Path, groups: &str| {
        let mut command = Command::new("setpriv");
        command.args(["--reuid", &user, "--regid", &user, groups, "test", test]);
        command
            .arg(path)
            .output()
            .is_ok_and(|output| output.status.success())
    };
    if !passes("-d", Path::new("/"), "--init-groups") {
        return Vec::new();
    }
    let further = format!("--groups={}", groups.replace(' ', ","));
    let mut paths = vec![&files.ca, &files.cert, &files.key];
    paths.dedup();
    paths.retain(|path| !passes("-r", path, "--init-groups") && !passes("-r", path, &further));
    let line = |path: &&PathBuf| {
        format!(
            "{}: dlm-server.service runs as {user}, who cannot read it; give it and its directories to that user's \
             group, with chgrp and chmod g+rX",
            path.display()
        )
    };
    paths.iter().map(line).collect()
}
