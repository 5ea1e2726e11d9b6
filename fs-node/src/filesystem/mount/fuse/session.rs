//! Mounts and unmounts the volume, and starts the threads that read the kernel's requests.

use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fs, io, thread};

use fuser::{Config, MountOption, Session, SessionACL, SessionUnmounter};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, open, openat, statx};

use super::dispatch::Requests;
use super::notify::Kernel;
use super::readers::{Readers, THREADS};
use crate::filesystem::locked;
use crate::filesystem::mount::daemon::Current;
use crate::filesystem::mount::synchronous::SyncOption;

/// The kernel's read-ahead. More suits the device, but a page fault rereads it all after another node used the file.
const READ_AHEAD_KIB: &str = "512";

pub(crate) struct Unmounter {
    session: Mutex<SessionUnmounter>,
    mount: MountPoint,
}

/// Where the volume was mounted. After a move or a lazy unmount, the directory may have another daemon's mount.
#[derive(Clone)]
pub(crate) struct MountPoint {
    at: PathBuf,
    pub(crate) device: (u32, u32),
}

impl MountPoint {
    /// Opens the mount's root directory, which keeps it from being unmounted.
    pub(crate) fn open(&self) -> io::Result<OwnedFd> {
        let root = open(&self.at, OFlags::PATH, Mode::empty())?;
        if device(&root, Path::new(""))? != self.device {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(openat(root, ".", OFlags::RDONLY, Mode::empty())?)
    }
}

impl Unmounter {
    pub(crate) fn unmount(&self) -> io::Result<()> {
        match device(CWD, &self.mount.at) {
            Ok(device) if device != self.mount.device => Ok(()),
            _ => locked(&self.session).unmount(),
        }
    }
}

/// Returns a path's device number. Asking for no field sends no request.
fn device(from: impl AsFd, path: &Path) -> io::Result<(u32, u32)> {
    let flags = AtFlags::STATX_DONT_SYNC | AtFlags::EMPTY_PATH;
    let found = statx(from, path, flags, StatxFlags::empty())?;
    Ok((found.stx_dev_major, found.stx_dev_minor))
}

/// Mounts on `at`, and calls `ended` when the kernel closes the connection.
pub(in crate::filesystem::mount) fn start(
    current: &Current,
    at: &Path,
    ended: impl FnOnce(io::Result<()>) + Send + 'static,
) -> io::Result<Unmounter> {
    use MountOption as M;
    let daemon = Arc::clone(&locked(current));
    let options = &daemon.options;
    let mut config = Config::default();
    config.n_threads = Some(THREADS);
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
    let mut session = Session::new(Requests(Arc::clone(current)), &at, &config)?;
    let device @ (major, minor) = device(CWD, &at)?;
    let mount = MountPoint { at, device };
    let kernel = Kernel {
        notifier: session.notifier(),
        readers: Readers::new(session.as_fd().try_clone_to_owned()?)?.into(),
        mount: mount.clone(),
        sync_option: SyncOption::new(device, options.sync),
        root: daemon.filesystem.root(),
    };
    daemon.kernel.get_or_init(|| kernel.into());
    // Only root may do this, and the default is merely slower.
    let setting = format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb");
    let _ = fs::write(setting, READ_AHEAD_KIB);
    let unmounter = Unmounter {
        session: Mutex::new(session.unmount_callable()),
        mount,
    };
    let thread = thread::Builder::new().name("mount".into());
    thread.spawn(move || ended(session.run()))?;
    Ok(unmounter)
}
