//! Pauses a mount whose lease has expired, and handles the mount's failure.
//!
//! Without a lease, other nodes may change any file, so programs must not use cached data. `life/admission.rs`
//! therefore holds back new requests, and this file invalidates the kernel's caches, as the mount's state machine
//! directs.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dlm_locks::{Lease, Owner};
use fs_core::mount_life::{BackgroundJob, Input, Output};
use fs_core::mounted_file as file;
use fs_node_filesystem::for_mount::{stop_point, time_for_writes};

use super::Supervisor;
use crate::mount::life::PAUSE_POLL_INTERVAL;
use crate::mount::sync_device::fuse_device;
use crate::mount::tasks::{Pool, Spawn};
use crate::mount::threads::poll_until;

impl Supervisor {
    /// Begins, continues or ends a pause, without blocking. Returns the longest time until the next call, or `None` if
    /// an unmount has to give up.
    pub(crate) fn follow_lease(self: &Arc<Self>, lease: Lease) -> Option<Duration> {
        stop_point("before-tick");
        self.publish_lease(lease);
        self.life.note_if_saved();
        self.life
            .step(if self.connection.kernel().readers.has_ended() {
                Input::Closing
            } else {
                Input::Look
            });
        let holds_back = self.life.pause_length().is_some();
        if holds_back {
            self.replies.end_waits(lease);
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

    /// Returns the FUSE device and the list of inodes, with which a sentinel can act in the daemon's place.
    pub(crate) fn sentinel_files(&self, lease: Option<Lease>) -> io::Result<(File, File)> {
        let list = self.inodes.share()?;
        lease.into_iter().for_each(|it| self.publish_lease(it));
        Ok((
            fuse_device::clone(&self.connection.kernel().readers.device)?,
            list,
        ))
    }

    fn publish_lease(&self, lease: Lease) {
        if self.is_shared {
            self.inodes.published.note_lease(lease.ends);
        }
    }

    fn act_on(self: &Arc<Self>, outputs: Vec<Output>) {
        let mut outputs = VecDeque::from(outputs);
        while let Some(output) = outputs.pop_front() {
            match output {
                Output::Admit(id) => {
                    self.life.begin_admitted(id);
                    outputs.extend(self.life.step(Input::Admitted));
                }
                Output::WakeFiles => {
                    for inode in self.inodes.all() {
                        if !inode.state().file.is_idle() {
                            self.contents.step(&inode, file::Input::PauseChanged);
                        }
                    }
                }
                Output::Start(job) => self.spawn(Pool::Helpers, move |this, owner| {
                    this.run_background_job(job, owner)
                }),
                Output::Refresh => self.spawn(Pool::Recalls, |this, _| this.refresh()),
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
                let _ = self.life.save_changes();
                self.contents.save_stores();
                stop_point("saved-for-pause");
            }
            BackgroundJob::DropAttributes => {
                for inode in self.inodes.all() {
                    self.contents.drop_attributes(inode.number);
                }
                self.spawn_apart(|this, _| {
                    (this.inodes.all().iter()).for_each(|it| this.contents.break_leases(it));
                });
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
            let _ = self.life.save_changes();
        }
    }

    /// Withdraws the node, and returns once the kernel has dropped its caches.
    pub(crate) fn fail(self: &Arc<Self>, why: &str) {
        stop_point("before-failure");
        self.life.fail(why);
        self.filesystem.volume.withdraw(why);
        stop_point("after-withdrawal");
        self.locks.close();
        // The kernel drops a page only after the page's requests have finished. During a pause, those requests wait
        // until the session ends.
        if self.life.pause_length().is_some() {
            self.filesystem.retirement.client.abandon(why);
        }
        for inode in self.inodes.all() {
            self.contents.step(&inode, file::Input::Lost);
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
                self.contents.step(inode, input.clone());
                // Without a directory's attributes, the kernel has to ask the daemon before it uses a dentry in the
                // directory.
                self.revoke(inode);
                !inode.state().file.is_idle()
            });
            inodes.is_empty()
        });
    }
}
