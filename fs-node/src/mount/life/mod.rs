//! Drives the state machine for the mount's life cycle, [`fs_core::mount_life`], whose documentation explains
//! the rules and the terms.
//!
//! `admission.rs` holds requests back during a pause. `flushing.rs` executes the outputs that concern changes, and
//! `copy.rs` stores the list of unflushed and lost changes for the next daemon. `syncfs.rs` reports lost changes to
//! `syncfs`. The outputs that concern other parts of the mount are executed in `../supervisor/`.

mod admission;
mod copy;
mod flushing;
mod syncfs;

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use fs_core::kernel_cache::Tick;
use fs_core::mount_life::{Input, LOSSES_MAX, Lease, Losses, Moment, MountLife, Output};
use fs_node_filesystem::Node;
use fs_node_filesystem::for_mount::{Filesystem, filesystem_of, has_time_for_a_write};
use fs_node_filesystem::node::Sharing;
use parking_lot::Mutex;

pub(super) use self::admission::PAUSE_POLL_INTERVAL;
use self::copy::ListCopy;
use super::callers::caller::processes;
use super::connection::Connection;
use super::inodes::Inodes;
use super::tasks::Tasks;

/// Begins a request that has waited for admission.
type Work = Box<dyn FnOnce() + Send>;

pub(crate) struct Life {
    /// Take no other mutex of the mount while holding this one.
    state: Mutex<State>,
    node: Node,
    filesystem: Arc<Filesystem>,
    connection: Arc<Connection>,
    inodes: Arc<Inodes>,
    tasks: Arc<Tasks>,
    started: Instant,
    /// The reason of the first failure.
    failure: OnceLock<String>,
    /// Whether the next `syncfs` has to fail, because of a loss that the kernel does not know.
    has_unreported_loss: AtomicBool,
    /// How many `syncfs` calls the daemon is making on its own mount.
    own_syncfs_calls: AtomicUsize,
}

struct State {
    machine: MountLife,
    /// The requests in the state machine's queue.
    queued: HashMap<u64, Work>,
    copy: Option<ListCopy>,
}

impl Life {
    pub(crate) fn new(
        node: &Node,
        may_rejoin: bool,
        connection: &Arc<Connection>,
        inodes: &Arc<Inodes>,
        tasks: &Arc<Tasks>,
    ) -> Self {
        let state = State {
            machine: MountLife::new(may_rejoin),
            queued: HashMap::new(),
            copy: None,
        };
        Self {
            state: Mutex::new(state),
            node: node.clone(),
            filesystem: Arc::clone(filesystem_of(node)),
            connection: Arc::clone(connection),
            inodes: Arc::clone(inodes),
            tasks: Arc::clone(tasks),
            started: Instant::now(),
            failure: OnceLock::new(),
            has_unreported_loss: AtomicBool::new(false),
            own_syncfs_calls: AtomicUsize::new(0),
        }
    }

    /// Steps the state machine, and returns the outputs that the caller must execute.
    pub(crate) fn step(&self, input: Input) -> Vec<Output> {
        self.step_locked(&mut self.state.lock(), input)
    }

    fn step_locked(&self, state: &mut State, input: Input) -> Vec<Output> {
        let is_change = matches!(input, Input::Changed(_) | Input::Unsaved(_));
        let (mut outputs, mut targets) = (Vec::new(), Vec::new());
        state.machine.step(self.moment(), input, &mut outputs);
        outputs.retain(|output| {
            let Output::Copy(target) = output else {
                return true;
            };
            targets.push(target.clone());
            false
        });
        if let Some(copy) = state
            .copy
            .as_mut()
            .filter(|_| is_change || !targets.is_empty())
        {
            let has_failed = copy.update(state.machine.losses(), &targets).is_err();
            outputs.extend((has_failed && is_change).then_some(Output::SaveAll));
        }
        outputs
    }

    fn moment(&self) -> Moment {
        let lease = match self.node.lease() {
            Err(_) => Lease::Ended,
            Ok(lease) if !has_time_for_a_write(lease) => Lease::Expired,
            Ok(lease)
                if self.node.sharing() == Sharing::Cluster && lease.left() < lease.whole / 2 =>
            {
                Lease::Unrenewed
            }
            Ok(_) => Lease::Renewed,
        };
        Moment {
            time: Tick(self.started.elapsed().as_micros() as u64),
            lease,
        }
    }

    pub(crate) fn ask<T>(&self, question: impl FnOnce(&MountLife) -> T) -> T {
        question(&self.state.lock().machine)
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.ask(MountLife::is_paused)
    }

    /// Returns how long requests have been waiting for admission.
    pub(crate) fn pause_length(&self) -> Option<Duration> {
        let Tick(since) = self.ask(MountLife::closed_at)?;
        Some(
            self.started
                .elapsed()
                .saturating_sub(Duration::from_micros(since)),
        )
    }

    /// Records that the mount has failed. Only the first reason is kept.
    pub(crate) fn fail(&self, why: &str) {
        let _ = self.failure.set(why.to_owned());
        self.step(Input::Failed);
    }

    pub(crate) fn failure(&self) -> Option<&String> {
        self.failure.get()
    }

    /// Takes over the list that an earlier daemon has left in `path`, and keeps the copy there.
    pub(crate) fn open_list(&self, path: PathBuf) -> io::Result<()> {
        match ListCopy::open(path.clone()) {
            Ok((copy, losses)) => self.inherit(losses, Some(copy)),
            Err(error) => {
                let directory = path.parent().unwrap_or(&path).display();
                tracing::warn!(%error, "if this daemon is killed, fsync will not report the changes that are lost; make {directory} writable");
                Ok(())
            }
        }
    }

    /// Takes over the list of a failed and idle mount.
    pub(crate) fn succeed(&self, old: &Self) -> io::Result<()> {
        let mut old = old.state.lock();
        let (losses, copy) = (old.machine.losses().clone(), old.copy.take());
        drop(old);
        self.inherit(losses, copy)
    }

    fn inherit(&self, losses: Losses, copy: Option<ListCopy>) -> io::Result<()> {
        let (suspects, mut state) = (processes(), self.state.lock());
        state.copy = copy;
        let has_loss = losses.listed().next().is_some();
        self.has_unreported_loss.store(has_loss, Ordering::SeqCst);
        state.machine.inherit(losses, suspects).map_err(|_| {
            io::Error::other(format!(
                "over {LOSSES_MAX} files have lost changes since this host booted; reboot the host"
            ))
        })
    }

    /// Removes the list's copy, unless the next daemon needs it.
    pub(crate) fn close_list(&self) {
        let state = &mut *self.state.lock();
        if let Some(copy) = &mut state.copy {
            copy.close(state.machine.losses());
        }
    }
}
