//! Moves the helper process to the root cgroups, or finds that a container keeps it from doing so.
//!
//! A frozen helper would block `sync` on the whole host, and only a root cgroup cannot be frozen. Also, the sync
//! device's page must not belong to the daemon's memory cgroup, whose reclaim could make the daemon's flush wait for
//! the page's write.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process;

/// The usual mount points of cgroup v2 and of the freezer of cgroup v1. Each has the name of a file that every cgroup
/// but the root has.
const FREEZERS: [(&str, &str); 3] = [
    ("/sys/fs/cgroup", "cgroup.freeze"),
    ("/sys/fs/cgroup/unified", "cgroup.freeze"),
    ("/sys/fs/cgroup/freezer", "freezer.state"),
];
const MEMORY_V1: &str = "/sys/fs/cgroup/memory";

/// The fixed inode numbers of the host's cgroup namespace and PID namespace.
const HOST_NAMESPACES: [(&str, u64); 2] = [
    ("/proc/self/ns/cgroup", 0xefff_fffb),
    ("/proc/self/ns/pid", 0xefff_fffc),
];

/// Moves this process to the root cgroups. Fails if the process would still be frozen together with its container.
pub fn move_to_root() -> io::Result<()> {
    let is_foreign = |(path, host)| fs::metadata(path).is_ok_and(|it| it.ino() != host);
    let is_in_container = HOST_NAMESPACES.into_iter().any(is_foreign);
    // A container sees its own cgroup at the mount point.
    let can_freeze = |(top, file)| Path::new(top).join(file).exists();
    let sees_root = !FREEZERS.into_iter().any(can_freeze);
    let has_moved = sees_root && FREEZERS.map(|(top, _)| join(top)).contains(&true);
    if !sees_root || is_in_container && !has_moved {
        return Err(io::Error::other(
            "pausing this container would block sync on the whole host",
        ));
    }
    join(MEMORY_V1);
    Ok(())
}

fn join(cgroup: &str) -> bool {
    let procs = (File::options().write(true)).open(Path::new(cgroup).join("cgroup.procs"));
    (procs.and_then(|mut it| it.write_all(process::id().to_string().as_bytes()))).is_ok()
}
