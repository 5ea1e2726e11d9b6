//! Mounts and unmounts the volume, and starts the threads that read the kernel's requests.

use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io, thread};

use fuser::{Config, MountOption, Session, SessionACL, SessionUnmounter};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, fstatfs, open, openat, statx};
use rustix::mount::{UnmountFlags, unmount};

use super::dispatch::Requests;
use super::notify::Kernel;
use super::readers::{Readers, THREADS};
use super::replacement;
use super::synchronous::SyncOption;
use crate::filesystem::locked;
use crate::filesystem::mount::daemon::Current;
use crate::filesystem::mount::options::MountOptions;

/// The kernel's read-ahead size. A larger value would suit the device, but a page fault rereads the whole window after
/// another node has used the file.
const READ_AHEAD_KIB: &str = "512";

pub(crate) struct Unmounter {
    /// `None` for a replacement mount, because fuser has not created it.
    session: Option<SessionUnmounter>,
    mount: MountPoint,
    /// A failed mount that lies beneath this one.
    cover: Option<MountPoint>,
}

/// Where the volume was mounted. After a move or a lazy unmount, the directory may have another daemon's mount.
#[derive(Clone)]
pub(crate) struct MountPoint {
    pub(super) at: PathBuf,
    pub(crate) device: (u32, u32),
}

impl MountPoint {
    /// Opens the mount's root directory, which keeps it from being unmounted.
    pub(crate) fn open(&self) -> io::Result<OwnedFd> {
        Ok(openat(self.hold()?, ".", OFlags::RDONLY, Mode::empty())?)
    }

    /// Works like [`Self::open`], but sends no request.
    pub(super) fn hold(&self) -> io::Result<OwnedFd> {
        let root = open(&self.at, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        match device(&root, Path::new(""))? == self.device {
            true => Ok(root),
            false => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

impl Unmounter {
    pub(crate) fn unmount(&mut self) -> io::Result<()> {
        match (device(CWD, &self.mount.at), &mut self.session) {
            (Ok(device), _) if device != self.mount.device => Ok(()),
            (_, Some(session)) => session.unmount(),
            (_, None) => Ok(unmount(&self.mount.at, UnmountFlags::DETACH)?),
        }
    }

    /// Removes the failed mount that the unmount has uncovered, if there is one.
    pub(crate) fn uncover(&mut self) {
        // The failed mount's device number may have been reused by a later mount. `fstatfs` would succeed on that
        // mount.
        if let Some(cover) = self.cover.take()
            && let Ok(root) = cover.hold()
            && fstatfs(root).is_err()
        {
            let _ = unmount(&cover.at, UnmountFlags::DETACH);
        }
    }

    /// Replaces the mount by one that `current` serves, and calls `ended` when the kernel closes the new connection.
    pub(crate) fn replace(
        &mut self,
        current: &Current,
        ended: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> io::Result<()> {
        let options = locked(current).options.clone();
        let (root, connection) = replacement::create(&self.mount, &options.source)?;
        let (config, requests) = (config(&options), Requests(Arc::clone(current)));
        let session = Session::from_fd(requests, connection, config.acl, config)?;
        let (at, device) = (self.mount.at.clone(), device(&root, Path::new(""))?);
        let mount = MountPoint { at, device };
        replacement::attach(&root, &self.mount, &mut self.cover)?;
        (self.session, self.mount) = (None, mount.clone());
        serve(current, session, mount, ended)
    }
}

/// Returns a path's device number. It asks `statx` for no fields, so that the kernel sends no FUSE request.
fn device(from: impl AsFd, path: &Path) -> io::Result<(u32, u32)> {
    let flags = AtFlags::STATX_DONT_SYNC | AtFlags::EMPTY_PATH;
    let found = statx(from, path, flags, StatxFlags::empty())?;
    Ok((found.stx_dev_major, found.stx_dev_minor))
}

/// Mounts on `at`, and calls `ended` when the kernel closes the connection.
pub(crate) fn start(
    current: &Current,
    at: &Path,
    ended: impl FnOnce(io::Result<()>) + Send + 'static,
) -> io::Result<Unmounter> {
    let (at, config) = (at.canonicalize()?, config(&locked(current).options));
    let mut session = Session::new(Requests(Arc::clone(current)), &at, &config)?;
    let device = device(CWD, &at)?;
    let unmounter = Unmounter {
        session: Some(session.unmount_callable()),
        mount: MountPoint { at, device },
        cover: None,
    };
    serve(current, session, unmounter.mount.clone(), ended)?;
    Ok(unmounter)
}

fn config(options: &MountOptions) -> Config {
    use MountOption as M;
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
    config
}

fn serve(
    current: &Current,
    session: Session<Requests>,
    mount: MountPoint,
    ended: impl FnOnce(io::Result<()>) + Send + 'static,
) -> io::Result<()> {
    let daemon = Arc::clone(&locked(current));
    let device @ (major, minor) = mount.device;
    let kernel = Kernel {
        notifier: session.notifier(),
        readers: Readers::new(session.as_fd().try_clone_to_owned()?)?.into(),
        mount,
        sync_option: SyncOption::new(device, daemon.options.sync),
        root: daemon.filesystem.root(),
    };
    daemon.connection.kernel.get_or_init(|| kernel.into());
    // Only root may do this, and the default is merely slower.
    let setting = format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb");
    let _ = fs::write(setting, READ_AHEAD_KIB);
    let thread = thread::Builder::new().name("mount".into());
    thread.spawn(move || ended(session.run())).map(drop)
}
