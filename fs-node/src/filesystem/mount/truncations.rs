//! Lowers the kernel's size of a file that another node has truncated.
//!
//! No notification can do that, and any answer that does makes the kernel zero the rest of the last page. A write may
//! have copied its bytes there, and the daemon would then read zeros as that write's data. So the daemon sets a time on
//! its own mount. The kernel keeps writers out for that call, and never discards its answer.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use dlm_locks::Owner;
use fs_core::gfs2::disk::{Dinode, Inum};

use super::daemon::{ASLEEP_MAX, Daemon, until};
use super::inodes::{Inode, InodeState, Reply, locked};
use super::own_calls::{OwnCall, ask_for_attributes};

impl Daemon {
    /// Returns the call that gives the kernel a file's attributes, and starts it if none is under way.
    pub(super) fn lowering(self: &Arc<Self>, state: &mut InodeState, inum: Inum) -> Arc<OwnCall> {
        if let Some(call) = state.size.lowering.clone().filter(|it| !it.has_ended()) {
            return call;
        }
        self.counters.invalidations.count("size");
        let ask = move |root: BorrowedFd<'_>| ask_for_attributes(root, inum);
        let (call, result) = self.call_self(true, ask);
        state.size.lowering = Some(Arc::clone(&call));
        self.spawn(&self.invalidations, move |daemon, _| {
            if let Ok(Err(error)) = result.recv() {
                daemon.note_refusal(&error);
            }
        });
        call
    }

    /// Answers that call's request, and keeps the file until the kernel has cut its pages off. Otherwise the cut could
    /// hit what another node has appended by then.
    pub(super) fn answer_lowering(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Arc<Inode>,
        call: &OwnCall,
        reply: Reply<(Dinode, bool)>,
    ) {
        let kept = self.keep(inode.number);
        let read = kept.and_then(|loan| Ok((loan, self.look(owner, inode.number)?)));
        let (_loan, (holder, dinode)) = match read {
            Ok(read) => read,
            Err(errno) => return reply(Err(errno)),
        };
        let turn = locked(&inode.correcting);
        self.await_attributes(inode.number);
        reply(Ok((dinode.clone(), false)));
        call.is_answered.store(true, Ordering::SeqCst);
        // It sets the size first, and may then wait for the page of a read that waits for the size.
        call.await_applied();
        let mut state = inode.state();
        state.size.settle(dinode.size);
        state.shown = Some(dinode);
        drop((state, turn, holder));
        until(|| call.has_ended());
    }

    /// Keeps the file for an answer that lowers the size while its own thread keeps writers out. `call` is next in line
    /// for that lock.
    pub(super) fn keep_until(self: &Arc<Self>, number: u64, call: Arc<OwnCall>) {
        if let Ok(loan) = self.keep(number) {
            self.spawn(&self.invalidations, move |_, _| {
                let since = Instant::now();
                until(|| call.has_ended() || since.elapsed() > ASLEEP_MAX);
                drop(loan);
            });
        }
    }

    /// Stops further attempts if the daemon cannot reach the files of its mount at all.
    fn note_refusal(&self, error: &io::Error) {
        use io::ErrorKind::{NotFound, PermissionDenied, Unsupported};
        if matches!(error.kind(), PermissionDenied | NotFound | Unsupported)
            && self.check_serving().is_ok()
            && !self.cannot_call.swap(true, Ordering::SeqCst)
        {
            tracing::warn!(
                %error,
                "the daemon cannot open files of its own mount, so programs must lock a file and call fstat after another node has truncated it; mount as root, and do not move the mount"
            );
        }
    }
}
