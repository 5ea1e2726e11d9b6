//! Serves the fcntl(2) and flock(2) requests of a mount's programs, with the cluster-wide locks of `advisory/`.
//!
//! A request waits as a task of the node's runtime, so it costs no thread and no method blocks. The caller must
//! pass requests in the kernel's order: an interrupt after its request, and a release before later locks. A reply must
//! not block, because it runs on the thread that renews the lease.

mod call;
mod from_end;
mod owners;
mod request;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use fs_core::mount_life::{Input, LockOwner, Taker};
use fs_node_filesystem::for_mount::range_locks;
use fs_node_filesystem::{END, IfHeld, IoError};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use self::call::{Call, Table};
use self::from_end::FromEnd;
use self::owners::Conflict;
pub(super) use self::owners::Requester;
pub(super) use self::request::LockRequest;
use super::basics::Basics;
use super::life::Life;
use super::reply::{EIO, Errno, Reply};

/// The limit on blocking requests. Each counts toward the session's limit of in-flight operations, which it shares with
/// the inode locks.
const LOCK_WAITS_MAX: usize = 4096;

/// How often a delayed result checks whether the node has its lease again (`life/admission.rs`).
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub(super) struct FileLocks {
    table: Arc<Table>,
    from_end: Arc<FromEnd>,
    /// The interrupts of the running requests that lock or test, by their ids. Each request has a program's thread.
    interrupts: Arc<Mutex<HashMap<u64, watch::Sender<bool>>>>,
    /// One permit for each of `LOCK_WAITS_MAX`.
    waits: Arc<Semaphore>,
    closed: watch::Sender<bool>,
    life: Arc<Life>,
}

impl FileLocks {
    pub(super) fn new(basics: &Basics) -> Self {
        Self {
            table: Arc::new(Table::new(&basics.node, &basics.filesystem.glocks)),
            from_end: Arc::new(FromEnd::new(basics)),
            interrupts: Arc::default(),
            waits: Arc::new(Semaphore::new(LOCK_WAITS_MAX)),
            closed: watch::Sender::default(),
            life: Arc::clone(&basics.life),
        }
    }

    /// Returns whether a process has locked a range of the file. If so, closing the file has to unlock that range.
    pub(super) fn holds(&self, inode: u64, owner: u64) -> bool {
        self.table.owners().holds(inode, LockOwner::Fcntl(owner))
    }

    /// Serves `F_SETLK`, `F_SETLKW` and their OFD forms.
    pub(super) fn set(&self, request: LockRequest, done: Reply<()>) {
        self.with_true_range(request, done, |locks, request, done| {
            let who = LockOwner::Fcntl(request.owner);
            match request.range() {
                Some(range) => locks.change(who, range, request, done),
                None => done(Err(Errno(libc::EINVAL))),
            }
        });
    }

    /// Calls `serve` with the range that the program has meant, which may be relative to EOF (`from_end.rs`).
    fn with_true_range<T: 'static>(
        &self,
        request: LockRequest,
        done: Reply<T>,
        serve: fn(&Self, LockRequest, Reply<T>),
    ) {
        if !self.from_end.may_be_wrong(&request) {
            return serve(self, request, done);
        }
        // An interrupt may arrive before `serve` has run.
        let done = self.interruptible(request.id, watch::Sender::default(), done);
        let locks = self.clone();
        self.from_end
            .correct(request, move |request| match request {
                Ok(request) => serve(&locks, request, done),
                Err(errno) => done(Err(errno)),
            });
    }

    pub(super) fn flock(&self, request: LockRequest, done: Reply<()>) {
        self.change(LockOwner::Flock(request.handle), 0..END, request, done);
    }

    /// Serves `F_GETLK` and `F_OFD_GETLK`.
    pub(super) fn test(&self, request: LockRequest, done: Reply<Option<Conflict>>) {
        self.with_true_range(request, done, |locks, request, done| {
            let (Some(range), Some(kind)) = (request.range(), request.kind) else {
                return done(Err(Errno(libc::EINVAL)));
            };
            let call = Call::new(&locks.table, request.inode, LockOwner::Fcntl(request.owner));
            let done = locks.interruptible(request.id, call.interrupted.clone(), done);
            locks.spawn(request.inode, call.test(range, kind), done);
        });
    }

    /// Ends the wait of a request that locks or tests with `EINTR`, unless its result comes first. Ignores all other
    /// requests.
    pub(super) fn interrupt(&self, id: u64) {
        if let Some(interrupted) = self.interrupts.lock().get(&id) {
            interrupted.send_replace(true);
        }
    }

    /// Drops the range locks of a process that closes any descriptor of the file. As in Linux, the process's blocked
    /// requests keep waiting.
    pub(super) fn flush(&self, inode: u64, owner: u64, done: Reply<()>) {
        let who = LockOwner::Fcntl(owner);
        self.life.step(Input::Unlocked {
            inode,
            owner: who,
            range: 0..END,
        });
        if !self.holds(inode, owner) {
            return done(Ok(()));
        }
        let call = Call::new(&self.table, inode, who);
        self.spawn(inode, call.unlock(0..END), done);
    }

    /// Drops the locks that remain at an open file's last close: the open file's own locks, and any locks that a
    /// process was granted after it had closed the descriptor.
    pub(super) fn release(&self, inode: u64, handle: u64) {
        self.life.step(Input::Closed { inode, handle });
        let holders = self.table.owners().holding_through(inode, handle);
        for who in holders {
            let call = Call::new(&self.table, inode, who);
            self.spawn(inode, call.release(handle), Box::new(drop));
        }
    }

    /// Drops all locks, and fails current and later requests with `EIO`. (To the kernel, `EINTR` would mean a signal.)
    pub(super) fn close(&self) {
        self.closed.send_replace(true);
        self.table.owners().clear();
    }

    /// Lists up to `most` owners that have a lock or ask for one, each with its file and its process.
    pub(super) fn users(&self, most: usize) -> Vec<Requester> {
        self.table.owners().users(most)
    }

    fn change(&self, who: LockOwner, range: Range<u64>, request: LockRequest, done: Reply<()>) {
        let (id, inode, by) = (request.id, request.inode, (request.handle, request.pid));
        let call = Call::new(&self.table, inode, who);
        let Some(kind) = request.kind else {
            self.life.step(Input::Unlocked {
                inode,
                owner: who,
                range: range.clone(),
            });
            return self.spawn(inode, call.unlock(range), done);
        };
        self.table
            .owners()
            .note_requester(inode, who, (request.pid, request.thread));
        let taker = Taker {
            handle: request.handle,
            process: request.pid,
        };
        let (life, granted) = (
            Arc::clone(&self.life),
            Input::Locked {
                inode,
                owner: who,
                range: range.clone(),
                taker,
            },
        );
        let done: Reply<()> = Box::new(move |result| {
            if result.is_ok() {
                life.step(granted);
            }
            done(result);
        });
        let done = self.interruptible(id, call.interrupted.clone(), done);
        if !request.wait {
            return self.spawn(inode, call.lock(range, kind, IfHeld::Fail, by), done);
        }
        let Ok(permit) = Arc::clone(&self.waits).try_acquire_owned() else {
            return done(Err(Errno(libc::ENOLCK)));
        };
        let done = Box::new(move |result| {
            drop(permit);
            done(result);
        });
        self.spawn(inode, call.lock(range, kind, IfHeld::Wait, by), done);
    }

    /// Lets [`Self::interrupt`] find a request until it has its reply. A non-blocking request needs this too, because
    /// it waits for an unresponsive holder.
    fn interruptible<T: 'static>(
        &self,
        id: u64,
        interrupted: watch::Sender<bool>,
        done: Reply<T>,
    ) -> Reply<T> {
        let interrupts = Arc::clone(&self.interrupts);
        let earlier = interrupts.lock().insert(id, interrupted.clone());
        if earlier.is_some_and(|it| *it.borrow()) {
            interrupted.send_replace(true);
        }
        Box::new(move |result| {
            interrupts.lock().remove(&id);
            done(result);
        })
    }

    fn spawn<T: Send + 'static>(
        &self,
        inode: u64,
        work: impl Future<Output = Result<T, IoError>> + Send + 'static,
        done: Reply<T>,
    ) {
        let (node, mut closed) = (self.table.node.clone(), self.closed.subscribe());
        let mut request = Box::pin(async move {
            let result = tokio::select! {
                biased;
                _ = closed.wait_for(|&closed| closed) => Err(EIO),
                result = work => result.map_err(errno),
            };
            // A grant cannot be relied on unless the node's lease is valid.
            while result.is_ok() && node.is_paused() {
                sleep(PAUSE_POLL_INTERVAL).await;
            }
            done(node.lease().map_err(|_| EIO).and(result));
        });
        let locks = range_locks(&self.table.node);
        let (_entered, mut context) = (locks.runtime.enter(), Context::from_waker(Waker::noop()));
        // If the file is *delegated*, the node grants locks without a server, which costs less than waking the
        // runtime's thread. So poll such a request here first. All other requests need that thread anyway.
        if !locks.is_delegated(inode) || request.as_mut().poll(&mut context).is_pending() {
            locks.runtime.spawn(request);
        }
    }
}

fn errno(error: IoError) -> Errno {
    match error {
        // The lock manager has hit a limit or refused the request. The program is not told the reason.
        IoError::Lock(why) => {
            tracing::warn!(why, "a program's lock fails with ENOLCK");
            Errno(libc::ENOLCK)
        }
        error => error.into(),
    }
}
