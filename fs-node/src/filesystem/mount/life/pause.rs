//! Pauses a mount whose lease has expired, and handles the mount's failure.
//!
//! Without a lease, other nodes may change any file, so programs must not use cached data. This file therefore holds
//! back new requests and invalidates the kernel's caches, as the mount's state machine directs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use dlm_locks::{Lease, Owner};
use fs_core::internal::mount_life::{Admission, BackgroundJob, Input, MountLife, Output};
use fs_core::internal::mounted_file as file;

use crate::filesystem::locked;
use crate::filesystem::mount::daemon::Daemon;
use crate::filesystem::mount::reply::{EIO, Errno};
use crate::filesystem::mount::tasks::{Pool, Spawn};
use crate::filesystem::mount::threads::poll_until;
use crate::filesystem::stop_points::stop_point;
use crate::filesystem::store::time_for_writes;

/// How often a paused mount checks its lease and the waiting programs.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The bit that keeps the daemon's own ids apart from those of the kernel's requests.
const OWN_ID: u64 = 1 << 63;

impl Daemon {
    /// Runs `work` now, or once admission has reached the level that it `needs`. `work` must not block. If the
    /// request's `id` is given, an early reply to the request cancels `work`.
    pub(crate) fn admit(
        self: &Arc<Self>,
        id: Option<u64>,
        needs: Admission,
        work: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) {
        let id = id.unwrap_or_else(|| OWN_ID | self.tasks.new_id());
        let mut state = locked(&self.life.state);
        if self
            .life
            .step_locked(&mut state, Input::Arrived { id, needs })
            == [Output::Proceed]
        {
            drop(state);
            work(self);
        } else {
            state.queued.insert(id, Box::new(work));
        }
    }

    /// Begins, continues or ends a pause, without blocking. Returns the longest time until the next call, or `None` if an
    /// unmount has to give up.
    pub(crate) fn follow_lease(self: &Arc<Self>, lease: Lease) -> Option<Duration> {
        stop_point("before-tick");
        self.note_if_saved();
        self.life
            .step(if self.connection.kernel().readers.has_ended() {
                Input::Closing
            } else {
                Input::Look
            });
        let holds_back = self.life.pause_length().is_some();
        if holds_back {
            self.end_waits(lease);
        }
        let has_recent_heartbeat =
            holds_back && self.filesystem.volume.device().has_recent_heartbeat();
        let outputs = self.life.step(Input::Tick {
            has_recent_heartbeat,
        });
        let goes_on = !outputs.contains(&Output::GiveUp);
        self.act_on(outputs);
        let left = Some(time_for_writes(lease)).filter(|left| !holds_back && !left.is_zero());
        goes_on.then_some(left.unwrap_or(PAUSE_POLL_INTERVAL))
    }

    fn act_on(self: &Arc<Self>, outputs: Vec<Output>) {
        let mut outputs = VecDeque::from(outputs);
        while let Some(output) = outputs.pop_front() {
            match output {
                Output::Admit(id) => {
                    let work = locked(&self.life.state).queued.remove(&id);
                    if let Some(work) = work {
                        work(self);
                    }
                    outputs.extend(self.life.step(Input::Admitted));
                }
                Output::WakeFiles => {
                    for inode in self.inodes.all() {
                        if !inode.state().file.is_idle() {
                            self.step(&inode, file::Input::PauseChanged);
                        }
                    }
                }
                Output::Start(job) => self.spawn(Pool::Helpers, move |daemon, owner| {
                    daemon.run_background_job(job, owner)
                }),
                Output::Refresh => self.spawn(Pool::Recalls, |daemon, _| daemon.refresh()),
                // These outputs are handled by the code that stepped the state machine.
                Output::Proceed
                | Output::SaveChange
                | Output::SaveAll
                | Output::Report
                | Output::Copy(_)
                | Output::GiveUp => {}
            }
        }
    }

    fn run_background_job(self: &Arc<Self>, job: BackgroundJob, owner: Owner) {
        match job {
            BackgroundJob::Save => {
                let _ = self.save_changes();
                self.save_stores();
                stop_point("saved-for-pause");
            }
            BackgroundJob::DropAttributes => {
                for inode in self.inodes.all() {
                    self.drop_attributes(inode.number);
                }
            }
            BackgroundJob::Beat => {
                if let Err(error) = self.filesystem.volume.device().heartbeat() {
                    self.filesystem.withdraw(&error);
                }
            }
        }
        self.life.step(Input::Done(job));
        // The next flush does not wait for this call, which needs a lock server after asynchronous direct writes.
        if job == BackgroundJob::Save && self.filesystem.flush_times(owner).is_ok() {
            let _ = self.save_changes();
        }
    }

    /// Describes the acknowledged changes that are not durable, if there are any.
    pub(crate) fn unsaved(&self) -> Option<String> {
        let count = self.life.ask(MountLife::early_write_backs);
        let stores = (count > 0).then(|| format!("{count} write-backs of mapped pages"));
        let parts = Vec::from_iter(self.node.unsaved().into_iter().chain(stores));
        (!parts.is_empty()).then(|| parts.join(", and "))
    }

    /// Waits while the files' state machines are paused. Returns `EIO` if the mount has failed meanwhile.
    pub(crate) fn await_resume(&self) -> Result<(), Errno> {
        self.life.step(Input::Look);
        if !self.life.is_paused() {
            return Ok(());
        }
        while self.life.is_paused() {
            sleep(PAUSE_POLL_INTERVAL);
        }
        self.life.failure().map_or(Ok(()), |_| Err(EIO))
    }

    /// Withdraws the node, and returns once the kernel has dropped its caches.
    pub(crate) fn fail(self: &Arc<Self>, why: &str) {
        stop_point("before-failure");
        let _ = self.life.failure.set(why.to_owned());
        self.life.step(Input::Failed);
        self.filesystem.volume.withdraw(why);
        stop_point("after-withdrawal");
        self.locks.close();
        // The kernel drops a page only after the page's requests have finished. During a pause, those requests wait
        // until the session ends.
        if self.life.pause_length().is_some() {
            self.filesystem.retirement.client.abandon(why);
        }
        for inode in self.inodes.all() {
            self.step(&inode, file::Input::Lost);
        }
        self.act_on(self.life.step(Input::FilesFailed));
        self.take_caches_back(&file::Input::Lost);
        self.filesystem.retirement.client.abandon(why);
    }

    /// Steps every file's state machine with `input` until no file has cached pages. The daemon must be refusing new
    /// requests.
    pub(crate) fn take_caches_back(self: &Arc<Self>, input: &file::Input<'_>) {
        let mut inodes = self.inodes.all();
        poll_until(|| {
            inodes.retain(|inode| {
                self.step(inode, input.clone());
                // Without a directory's attributes, the kernel has to ask the daemon before it uses a dentry in the
                // directory.
                self.revoke(inode);
                !inode.state().file.is_idle()
            });
            inodes.is_empty()
        });
    }
}
