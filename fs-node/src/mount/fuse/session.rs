//! Mounts, and starts the thread that reads the kernel's requests.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fs, io, thread};

use fuser::{Config, MountOption, Session, SessionACL, SessionUnmounter};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::notify::Kernel;
use super::requests::Requests;
use crate::mount::daemon::Daemon;
use crate::mount::inodes::locked;
use crate::mount::synchronous::SyncOption;

/// Larger reads suit the device, but a page fault reads as much again after each recall.
const READ_AHEAD_KIB: &str = "512";

pub(crate) struct Unmounter {
    session: Mutex<SessionUnmounter>,
    at: PathBuf,
    device: (u32, u32),
}

impl Unmounter {
    pub(crate) fn unmount(&self) -> io::Result<()> {
        // After a lazy unmount, the directory may have another daemon's mount.
        match device(&self.at) {
            Ok(device) if device != self.device => Ok(()),
            _ => locked(&self.session).unmount(),
        }
    }
}

/// Returns a path's device number. Asking for no field sends no request.
fn device(path: &Path) -> io::Result<(u32, u32)> {
    let found = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?;
    Ok((found.stx_dev_major, found.stx_dev_minor))
}

/// Mounts on `at`, and calls `ended` when the kernel closes the connection.
pub(in crate::mount) fn start(
    daemon: &Arc<Daemon>,
    at: &Path,
    ended: impl FnOnce(io::Result<()>) + Send + 'static,
) -> io::Result<Unmounter> {
    use MountOption as M;
    let options = &daemon.options;
    let mut config = Config::default();
    config.mount_options = vec![
        M::FSName(options.source.clone()),
        // fuser passes `Subtype` only to fusermount3, which root does not use.
        M::CUSTOM("subtype=glockwork".into()),
        M::DefaultPermissions,
        if options.read_only { M::RO } else { M::RW },
        if options.suid { M::Suid } else { M::NoSuid },
        if options.devices { M::Dev } else { M::NoDev },
        if options.exec { M::Exec } else { M::NoExec },
        if options.atime { M::Atime } else { M::NoAtime },
        if options.sync { M::Sync } else { M::Async },
    ];
    if options.dirsync {
        config.mount_options.push(M::DirSync);
    }
    if options.allow_other {
        config.acl = SessionACL::All;
    }
    let at = at.canonicalize()?;
    let mut session = Session::new(Requests(Arc::clone(daemon)), &at, &config)?;
    let root = daemon.filesystem.root();
    daemon
        .kernel
        .get_or_init(|| Kernel::new(session.notifier(), root));
    let device @ (major, minor) = device(&at)?;
    daemon
        .sync_option
        .get_or_init(|| SyncOption::new(device, options.sync));
    // Only root may do this, and the default is merely slower.
    let _ = fs::write(
        format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb"),
        READ_AHEAD_KIB,
    );
    let unmounter = Unmounter {
        session: Mutex::new(session.unmount_callable()),
        at,
        device,
    };
    let thread = thread::Builder::new().name("mount".into());
    thread.spawn(move || ended(session.run()))?;
    Ok(unmounter)
}
