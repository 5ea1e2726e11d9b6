//! Mounts, and starts the thread that reads the kernel's requests.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::{io, thread};

use fuser::{Config, MountOption, Session, SessionACL, SessionUnmounter};

use super::notify::Kernel;
use super::requests::Requests;
use crate::mount::daemon::Daemon;
use crate::mount::inodes::locked;

pub(crate) struct Unmounter(Mutex<SessionUnmounter>);

impl Unmounter {
    pub(crate) fn unmount(&self) -> io::Result<()> {
        locked(&self.0).unmount()
    }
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
        M::Subtype("glockwork".into()),
        M::DefaultPermissions,
        if options.read_only { M::RO } else { M::RW },
        if options.suid { M::Suid } else { M::NoSuid },
        if options.devices { M::Dev } else { M::NoDev },
        if options.exec { M::Exec } else { M::NoExec },
        if options.atime { M::Atime } else { M::NoAtime },
    ];
    if options.allow_other {
        config.acl = SessionACL::All;
    }
    let mut session = Session::new(Requests(Arc::clone(daemon)), at, &config)?;
    let root = daemon.filesystem.root();
    daemon
        .kernel
        .get_or_init(|| Kernel::new(session.notifier(), root));
    let unmounter = Unmounter(Mutex::new(session.unmount_callable()));
    let thread = thread::Builder::new().name("mount".into());
    thread.spawn(move || ended(session.run()))?;
    Ok(unmounter)
}
