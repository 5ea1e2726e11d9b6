//! Tests that a shared mount refuses exclusive locks on directories, and that its BPF programs affect nothing else. Some
//! kernels refuse such programs, so `checker/guest.rs` runs these checks in a guest.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use glockwork_testing::wait::until;
use rustix::fs::FlockOperation::{
    LockExclusive, LockShared, NonBlockingLockExclusive, NonBlockingLockShared, Unlock,
};
use rustix::fs::{fcntl_lock, flock};
use rustix::io::{Errno, Result};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::Signal;

use crate::stage::{Mounted, Stage};

fn lock(path: &Path) -> Result<()> {
    // The host gives up on a guest that prints nothing.
    println!("locking {}", path.display());
    flock(File::open(path).unwrap(), NonBlockingLockExclusive)
}

/// Returns whether the mount has attached all its BPF programs.
pub(crate) fn has_programs(mount: &Mounted) -> bool {
    !mount.log().contains("cannot attach a BPF program")
}

/// Counts the BPF programs of all mounts on this host.
fn count_programs() -> usize {
    let symbols = fs::read_to_string("/proc/kallsyms").unwrap();
    symbols.matches("_glockwork_").count()
}

/// Runs all checks. No other mount may run on this host.
pub(crate) fn check_directory_locks(stage: &Stage) {
    // Without a loop device, the kernel gives the mount's device number to the next filesystem of any type.
    let one = stage.mount("one", &["--nosyncfs"]);
    let other = stage.mount("other", &[]);
    fs::create_dir(one.path("queue")).unwrap();
    fs::write(one.path("queue/lock"), "").unwrap();
    for name in ["", "queue"] {
        only_exclusive_locks_are_refused([&one, &other].map(|it| it.path(name)));
    }
    let holder = File::open(one.path("queue/lock")).unwrap();
    flock(&holder, LockExclusive).unwrap();
    assert_eq!(lock(&other.path("queue/lock")), Err(Errno::AGAIN));
    drop(holder);
    assert_eq!(lock(&stage.path("")), Ok(()));

    let local = stage.mount("local", &["--local-directory-locks"]);
    assert_eq!(lock(&local.path("queue")), Ok(()));
    local.unmount();
    other.unmount();
    the_next_filesystem_with_the_device_number_is_unaffected(stage, one);

    let alone = stage.mount("alone", &["--alone"]);
    assert_eq!(lock(&alone.path("queue")), Ok(()));
    assert_ne!(count_programs(), 0);
    alone.kill();
    until("the programs are gone", || count_programs() == 0);
}

fn only_exclusive_locks_are_refused(paths: [impl AsRef<Path>; 2]) {
    for directory in paths.map(|it| File::open(it).unwrap()) {
        assert_eq!(flock(&directory, LockExclusive), Err(Errno::NOLCK));
        assert_eq!(flock(&directory, LockShared), Ok(()));
        let upgrade = flock(&directory, NonBlockingLockExclusive);
        assert_eq!(upgrade, Err(Errno::NOLCK));
        assert_eq!(flock(&directory, Unlock), Ok(()));
        assert_eq!(fcntl_lock(&directory, NonBlockingLockShared), Ok(()));
        assert_eq!(fcntl_lock(&directory, LockExclusive), Err(Errno::BADF));
    }
}

fn the_next_filesystem_with_the_device_number_is_unaffected(stage: &Stage, old: Mounted) {
    let device_of = |path: &Path| fs::metadata(path).unwrap().dev();
    let device = device_of(&old.dir);
    old.suspend();
    unmount(&old.dir, UnmountFlags::empty()).unwrap();
    let next = stage.path("next");
    fs::create_dir(&next).unwrap();
    mount("next", &next, "tmpfs", MountFlags::empty(), None).unwrap();
    assert_eq!(device_of(&next), device);
    assert_eq!(lock(&next), Ok(()));
    old.signal(Signal::CONT);
    assert!(old.wait().success());
}
