//! One of the three nodes that write to a volume in the durability test. Each node has its own loop device, and mounts
//! the volume again whenever its mount has failed.

use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{RwLock, RwLockReadGuard};
use std::time::Duration;
use std::{fs, thread};

use rustix::process::Signal;

use crate::stage::{Device, Mounted, Stage};

/// Injected faults can fail a few mount attempts in a row, but a sound volume is mounted in the end.
const ATTEMPTS_MAX: usize = 20;

pub(super) struct Node<'a> {
    stage: &'a Stage,
    directory: &'static str,
    device: Device,
    /// Each user of the mount holds this for reading, and so never reaches the directory beneath it.
    life: RwLock<Option<Life>>,
    /// The number of mount attempts on this node.
    pub(super) mounts: AtomicUsize,
    /// Whether the writers are paused.
    pub(super) is_idle: AtomicBool,
    /// Whether [`Self::keep_mounted`] mounts the volume.
    pub(super) is_wanted: AtomicBool,
    /// The directory in which the daemons record their writes, so that a simulated power cut can undo unflushed ones.
    pub(super) records: Option<PathBuf>,
}

/// One mount, from its start to its failure.
pub(super) struct Life {
    pub(super) mount: Mounted,
    /// The session's name. An earlier session of the node may still be known to the servers.
    pub(super) name: String,
}

impl Life {
    pub(super) fn answers(&self) -> bool {
        rustix::fs::statfs(&self.mount.dir).is_ok()
    }
}

impl<'a> Node<'a> {
    pub(super) fn new(stage: &'a Stage, directory: &'static str) -> Option<Self> {
        Some(Self {
            stage,
            directory,
            device: stage.device()?,
            life: RwLock::default(),
            mounts: AtomicUsize::new(0),
            is_idle: AtomicBool::new(false),
            is_wanted: AtomicBool::new(true),
            records: None,
        })
    }

    /// Returns the current mount, if any. It stays mounted while the guard lives.
    pub(super) fn life(&self) -> RwLockReadGuard<'_, Option<Life>> {
        self.life.read().unwrap()
    }

    pub(super) fn device(&self) -> &Path {
        &self.device.path
    }

    /// Returns how many writes the device has completed.
    pub(super) fn device_writes(&self) -> u64 {
        let name = self.device.path.file_name().expect("a device").display();
        let numbers = fs::read_to_string(format!("/sys/block/{name}/stat")).unwrap();
        numbers.split_whitespace().nth(4).unwrap().parse().unwrap()
    }

    pub(super) fn next_name(&self) -> String {
        format!("{}{}", self.directory, self.mounts.fetch_add(1, SeqCst))
    }

    pub(super) fn mount_command(&self, name: &str) -> Command {
        let mut flags = vec!["--allow-faults", "--wait", "30", "--name", name];
        // Every second mount of a node uses this flag. One node begins with it, the others without.
        if (self.mounts.load(SeqCst) % 2 == 1) == (self.directory == "b") {
            flags.push("--async-direct-io");
        }
        let mut command = self
            .stage
            .mount_command(self.directory, &self.device.path, &flags);
        command.envs(
            self.records
                .iter()
                .map(|path| ("GLOCKWORK_UNFLUSHED", path)),
        );
        command
    }

    /// Mounts the volume, unless it is mounted and answers. Only one thread calls this.
    pub(super) fn keep_mounted(&self) {
        if !self.is_wanted.load(SeqCst) || self.life().as_ref().is_some_and(Life::answers) {
            return;
        }
        self.unmount();
        for _ in 0..ATTEMPTS_MAX {
            let name = self.next_name();
            let mut command = self.mount_command(&name);
            match self.stage.try_mount_by(self.directory, &mut command) {
                Ok(mount) => return *self.life.write().unwrap() = Some(Life { mount, name }),
                Err(status) => println!("{name} was not mounted: {status}"),
            }
            thread::sleep(Duration::from_secs(1));
        }
        panic!("{} cannot mount the volume any more", self.directory);
    }

    /// Waits for the mount's users, unmounts, and returns whether the daemon has closed its journal.
    pub(super) fn unmount(&self) -> bool {
        let Some(Life { mount, name }) = self.life.write().unwrap().take() else {
            return false;
        };
        // After a mere unmount, the copy in another test's mount namespace would keep the daemon from ending.
        mount.signal(Signal::TERM);
        let status = mount.wait();
        self.detach();
        let is_expected =
            matches!(status.code(), Some(0 | 1)) || status.signal() == Some(libc::SIGKILL);
        assert!(is_expected, "{name} ended with {status}");
        status.success()
    }

    pub(super) fn detach(&self) {
        self.stage.detach(&self.stage.path(self.directory));
    }
}
