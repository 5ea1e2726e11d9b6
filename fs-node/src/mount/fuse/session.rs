//! Mounts and unmounts the volume, and starts the threads that read the kernel's requests.

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, io, thread};

use fs_node_filesystem::node::Sharing;
use fuser::{Config, INodeNo, MountOption, Session, SessionACL, SessionUnmounter};
use parking_lot::Mutex;
use rustix::fs::{CWD, fstatfs};
use rustix::mount::{MoveMountFlags, UnmountFlags, move_mount, unmount};
use rustix::process::geteuid;

use super::detached::{self, Detached};
use super::dispatch::{Requests, number};
use super::{replacement, unmounting};
use crate::mount::callers::device::device;
use crate::mount::connection::mount_point::MountPoint;
use crate::mount::connection::notify::Kernel;
use crate::mount::connection::readers::{Readers, THREADS};
use crate::mount::connection::synchronous::SyncOption;
use crate::mount::daemon::{Current, Daemon};
use crate::mount::options::MountOptions;
use crate::mount::sync_device::{Server, SyncDevice};

/// The kernel's read-ahead size. A larger value would suit the device, but a page fault rereads the whole window after
/// another node has used the file.
const READ_AHEAD_KIB: &str = "512";

pub(crate) struct Unmounter {
    /// `None` for a replacement mount and for a `fuseblk` mount, because fuser has not created them.
    session: Option<SessionUnmounter>,
    mount: MountPoint,
    /// A failed mount that lies beneath this one.
    cover: Option<MountPoint>,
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
        let daemon = Arc::clone(&current.lock());
        let options = replacement::options(&self.mount)?;
        let mut syncing = Syncing::start(&daemon);
        let new = match syncing.block_mount(&daemon, &options) {
            Some(mount) => mount,
            None => detached::create(&daemon.basics.options.source, &options, None)?,
        };
        let (root, mount) = serve_detached(current, (new, &self.mount.at), syncing, ended)?;
        replacement::attach(&root, &self.mount, &mut self.cover)?;
        (self.session, self.mount) = (None, mount);
        Ok(())
    }
}

/// How `sync` and `syncfs` reach a new mount (`sync_device/`).
#[derive(Default)]
struct Syncing {
    device: Option<SyncDevice>,
    /// Whether the mount is a `fuseblk` mount of `device`.
    is_block_mount: bool,
    /// Why `syncfs` cannot wait for a mount that can have changes.
    obstacle: Option<String>,
}

impl Syncing {
    /// Sets up the sync device, if the mount should have one.
    fn start(daemon: &Daemon) -> Self {
        let basics = &daemon.basics;
        if basics.node.sharing() == Sharing::ReadOnly {
            return Self::default();
        }
        let lease = basics.node.lease().map_or(Duration::MAX, |it| it.whole);
        let started = match basics.options.sync_process {
            None => Err("only the fs-node command can set up a loop device".into()),
            Some(_) if !geteuid().is_root() => Err("its daemon does not run as root".into()),
            Some(helper) => {
                SyncDevice::start(helper(), lease, basics.filesystem.volume.superblock().uuid)
                    .map_err(|error| format!("it cannot set up a loop device ({error})"))
            }
        };
        Self {
            obstacle: started.as_ref().err().cloned(),
            device: started.ok(),
            is_block_mount: false,
        }
    }

    /// Makes a `fuseblk` mount of the sync device, if the daemon's options ask for that and the kernel allows it.
    fn block_mount(&mut self, daemon: &Daemon, options: &[String; 2]) -> Option<Detached> {
        let device = self
            .device
            .as_ref()
            .filter(|_| daemon.basics.options.syncfs)?;
        let mount = detached::create(&daemon.basics.options.source, options, Some(device.number));
        self.is_block_mount = mount.is_ok();
        let explain = |error| format!("the kernel refuses the type fuseblk ({error})");
        self.obstacle = mount.as_ref().err().map(explain);
        mount.ok()
    }
}

/// Serves the helper process of a mount's sync device, with whichever daemon is current.
struct DeviceServer {
    current: Weak<Mutex<Arc<Daemon>>>,
    is_block_mount: bool,
}

impl DeviceServer {
    fn daemon(&self) -> Option<Arc<Daemon>> {
        self.current.upgrade().map(|it| Arc::clone(&it.lock()))
    }
}

impl Server for DeviceServer {
    fn flush(&self, replaces_syncfs: bool) -> bool {
        let is_only_flush = replaces_syncfs || !self.is_block_mount;
        (self.daemon()).is_some_and(|daemon| daemon.supervisor.flush_for_device(is_only_flush))
    }

    fn forget(&self, node: u64, lookups: u64) {
        if let Some(daemon) = self.daemon() {
            let number = number(&daemon, INodeNo(node));
            daemon.names.forget(number, lookups);
        }
    }
}

/// Starts to serve a mount that is about to be attached to `at`, and returns its root.
fn serve_detached(
    current: &Current,
    (Detached { root, connection }, at): (Detached, &Path),
    syncing: Syncing,
    ended: impl FnOnce(io::Result<()>) + Send + 'static,
) -> io::Result<(OwnedFd, MountPoint)> {
    let (config, requests) = (
        config(&current.lock().basics.options),
        Requests(Arc::clone(current)),
    );
    // The kernel enforces `allow_other` itself. fuser's own check would refuse the SYNCFS of another user's `sync`.
    let session = Session::from_fd(requests, connection, SessionACL::All, config)?;
    let (at, device) = (at.to_owned(), device(&root, Path::new(""))?);
    let mount = MountPoint { at, device };
    serve(current, (session, mount.clone()), syncing, ended)?;
    Ok((root, mount))
}

/// Mounts on `at`, and calls `ended` when the kernel closes the connection.
pub(crate) fn start(
    current: &Current,
    at: &Path,
    ended: impl FnOnce(io::Result<()>) + Send + 'static,
) -> io::Result<Unmounter> {
    let (at, daemon) = (at.canonicalize()?, Arc::clone(&current.lock()));
    let mut syncing = Syncing::start(&daemon);
    let options = detached::table_options(&daemon.basics.options);
    let (session, mount) = match syncing.block_mount(&daemon, &options) {
        Some(new) => {
            let (root, mount) = serve_detached(current, (new, &at), syncing, ended)?;
            move_mount(&root, "", CWD, &at, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
            (None, mount)
        }
        None => {
            let requests = Requests(Arc::clone(current));
            let mut session = Session::new(requests, &at, &config(&daemon.basics.options))?;
            let (unmounter, device) = (session.unmount_callable(), device(CWD, &at)?);
            let mount = MountPoint { at, device };
            serve(current, (session, mount.clone()), syncing, ended)?;
            (Some(unmounter), mount)
        }
    };
    Ok(Unmounter {
        session,
        mount,
        cover: None,
    })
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
    (session, mount): (Session<Requests>, MountPoint),
    syncing: Syncing,
    ended: impl FnOnce(io::Result<()>) + Send + 'static,
) -> io::Result<()> {
    let daemon = Arc::clone(&current.lock());
    let device @ (major, minor) = mount.device;
    let kernel = Arc::new(Kernel {
        notifier: session.notifier(),
        readers: Readers::new(
            session.as_fd().try_clone_to_owned()?,
            daemon.basics.options.poll,
        )?
        .into(),
        mount,
        sync_option: SyncOption::new(device, daemon.basics.options.sync),
        root: daemon.basics.filesystem.root(),
        sync_device: syncing.device,
        sync_warning: syncing.obstacle.filter(|_| daemon.basics.options.syncfs),
    });
    daemon.basics.connection.set_kernel(Arc::clone(&kernel));
    // Only root may do this, and the default is merely slower.
    let suffix = if syncing.is_block_mount {
        "-fuseblk"
    } else {
        ""
    };
    let setting = format!("/sys/class/bdi/{major}:{minor}{suffix}/read_ahead_kb");
    let _ = fs::write(setting, READ_AHEAD_KIB);
    if let Some(device) = &kernel.sync_device {
        let server = DeviceServer {
            current: Arc::downgrade(current),
            is_block_mount: syncing.is_block_mount,
        };
        device.serve(&kernel.readers.device, Box::new(server))?;
        device.set_reports_errors(syncing.is_block_mount);
    }
    if syncing.is_block_mount {
        unmounting::watch(Arc::clone(&kernel))?;
    }
    thread::Builder::new().name("mount".into()).spawn(move || {
        let result = session.run();
        kernel.sync_device.iter().for_each(SyncDevice::close);
        ended(result);
    })?;
    Ok(())
}
