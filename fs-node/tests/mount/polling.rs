//! Tests the daemon's polling for requests. Whether it polls at a given moment depends on the host's load, so the unit
//! tests cover that decision, and these tests cover what must hold in either case.

use std::fs;
use std::path::Path;

use glockwork_testing::wait::until;

use crate::stage::{Mounted, Stage, fails};

/// Returns whether one of the daemon's threads is asleep in a `read` of `/dev/fuse`.
fn sleeps_in_read(mount: &Mounted) -> bool {
    let process = Path::new("/proc").join(mount.pid().to_string());
    let file_being_read = |thread: &Path| {
        let call = fs::read_to_string(thread.join("syscall")).ok()?;
        let arguments = call.strip_prefix(&format!("{} 0x", libc::SYS_read))?;
        let descriptor = u32::from_str_radix(arguments.split(' ').next()?, 16).ok()?;
        fs::read_link(process.join(format!("fd/{descriptor}"))).ok()
    };
    let threads = fs::read_dir(process.join("task")).unwrap().flatten();
    threads
        .filter_map(|thread| file_being_read(&thread.path()))
        .any(|file| file == Path::new("/dev/fuse"))
}

#[test]
fn the_daemon_sleeps_again_after_a_burst_of_requests() {
    let Some(stage) = Stage::new() else { return };
    let mounts = ["0", "1000"].map(|us| stage.mount(&format!("poll{us}"), &["--poll-us", us]));
    for (writer, reader) in [(&mounts[0], &mounts[1]), (&mounts[1], &mounts[0])] {
        let names = || (0..100).map(|number| format!("{}-{number}", writer.name()));
        for name in names() {
            fs::write(writer.path(&name), &name).unwrap();
        }
        for name in names() {
            assert_eq!(fs::read_to_string(reader.path(&name)).unwrap(), name);
        }
        until("both daemons to sleep", || {
            mounts.iter().all(sleeps_in_read)
        });
    }
    stage.finish(mounts);
}

#[test]
fn polling_for_more_than_a_millisecond_is_refused() {
    let Some(stage) = Stage::new() else { return };
    fs::create_dir(stage.path("one")).unwrap();
    let mut mount = stage.mount_command("one", &stage.volume, &["--poll-us", "1001"]);
    fails(&mut mount, 2, "--poll-us");
}
