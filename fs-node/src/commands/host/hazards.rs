//! Protects a mount's daemon from hazards on its host: the OOM killer, FUSE request timeouts, and being stopped
//! together with a systemd unit.

use std::fs;

/// As in `glockwork-mount@.service`. The OOM killer then kills the daemon only if it uses over half of the memory.
const OOM_SCORE_ADJUST: i32 = -500;
const OOM_FILE: &str = "/proc/self/oom_score_adj";

/// Makes the OOM killer prefer other programs. Returns a warning for each hazard that remains.
pub(crate) fn guard(is_background: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    if !avoid_oom_killer() {
        warnings.push(
            "if memory runs short, the kernel may kill this mount's daemon like any other process; give the daemon \
             CAP_SYS_RESOURCE, or start it with a negative oom_score_adj"
                .into(),
        );
    }
    // Linux 6.15 and later set a FUSE connection's timeout when the connection is created. If both settings are
    // present, the shorter timeout applies.
    for name in ["max_request_timeout", "default_request_timeout"] {
        if let Some(seconds @ 1..) = number(&format!("/proc/sys/fs/fuse/{name}")) {
            warnings.push(format!(
                "the kernel aborts this mount if a request waits for {seconds} s, which can happen during a wait for \
                 a lock or a fence; set the sysctl fs.fuse.{name} to 0, and mount again"
            ));
        }
    }
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    if let Some(unit) = service(&groups).filter(|_| is_background) {
        warnings.push(format!(
            "systemd ends this mount when {unit} stops; to keep it, use /etc/fstab or glockwork-mount@.service"
        ));
    }
    warnings
}

/// Makes the OOM killer prefer other programs to this process. Returns false if that is not allowed.
pub(super) fn avoid_oom_killer() -> bool {
    let is_exposed = number(OOM_FILE).is_some_and(|adjust| adjust >= 0);
    !is_exposed || fs::write(OOM_FILE, OOM_SCORE_ADJUST.to_string()).is_ok()
}

fn number(path: &str) -> Option<i32> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Finds the systemd service that a process belongs to, in its list of control groups.
fn service(groups: &str) -> Option<&str> {
    let mut innermost = groups.lines().filter_map(|line| line.rsplit('/').next());
    innermost.find(|name| name.ends_with(".service"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_is_distinguished_from_mount_unit_and_login() {
        for (group, found) in [
            ("0::/system.slice/backup.service", Some("backup.service")),
            (
                "2:cpu:/\n1:name=systemd:/system.slice/a.service",
                Some("a.service"),
            ),
            ("0::/system.slice/srv-data.mount", None),
            (
                "0::/user.slice/user@0.service/app.slice/terminal.scope",
                None,
            ),
            ("0::/", None),
        ] {
            assert_eq!(service(group), found);
        }
    }
}
