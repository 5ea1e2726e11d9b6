//! Finds TLS files that the user of the systemd unit `dlm-server.service` cannot read. Otherwise `dlm-server --check`
//! would pass as root, and the service would then fail to start.

use std::path::{self, Path, PathBuf};
use std::process::Command;

use dlm_server::tls::TlsFiles;

/// The unit's settings file, and its default user.
const UNIT_SETTINGS: &str = "/etc/glockwork/dlm-server.toml";
const UNIT_USER: &str = "glockwork";

pub(crate) fn is_units_file(config: &Path) -> bool {
    path::absolute(config).is_ok_and(|path| path == Path::new(UNIT_SETTINGS))
}

/// Returns a warning for each unreadable file, or no warnings if this process cannot act as the unit's user.
pub(crate) fn unreadable(files: &TlsFiles) -> Vec<String> {
    // The operator may have given the unit another user, or further groups.
    let setting = |name| {
        let mut show = Command::new("systemctl");
        let output = show
            .args(["show", "--value", "--property", name, "dlm-server.service"])
            .output();
        let text = output.map(|output| output.stdout).unwrap_or_default();
        String::from_utf8_lossy(&text).trim().to_owned()
    };
    let user = Some(setting("User")).filter(|user| !user.is_empty());
    let (user, groups) = (
        user.unwrap_or_else(|| UNIT_USER.into()),
        setting("SupplementaryGroups"),
    );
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
