//! Runs one fcntl(2) or flock(2) request of a mount. A mutex serializes the requests of one owner (a process or an open
//! file) on one file. A request that waits for a lock is *displaced* by a new request: it releases the mutex and
//! retries later.

use std::ops::Range;
use std::sync::Arc;

use dlm_locks::glocks::Glocks;
use dlm_locks::{GlockName, State};
use fs_core::mount_life::LockOwner;
use fs_node_filesystem::for_mount::{Caller, Change, range_locks};
use fs_node_filesystem::{END, IfHeld, IoError, LockKind, Node};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, watch};

use super::owners::{Conflict, Held, Owners, Turns, number_of};

/// How many locks a mount's programs may hold at the lock servers. This is an eighth of a session's default limit, so
/// that the rest remains for the filesystem. Locking a whole file takes one lock, and the byte ranges of an SQLite
/// reader take about 40.
const MOUNT_LOCKS_MAX: usize = 1 << 17;

/// How many times `F_GETLK` looks for a range's holder, which may change meanwhile or be unknown in a recovery.
const GETLK_ATTEMPTS: usize = 3;

pub(super) struct Table {
    pub(super) node: Node,
    glocks: Glocks,
    owners: Mutex<Owners>,
    room: Arc<Semaphore>, // One permit for each of `MOUNT_LOCKS_MAX`.
}

impl Table {
    pub(super) fn new(node: &Node, glocks: &Glocks) -> Self {
        Self {
            node: node.clone(),
            glocks: glocks.clone(),
            owners: Mutex::default(),
            room: Arc::new(Semaphore::new(MOUNT_LOCKS_MAX)),
        }
    }

    pub(super) fn owners(&self) -> MutexGuard<'_, Owners> {
        self.owners.lock()
    }
}

/// A running request. Its owner stays in the `Table`, the mount's record of all lock owners, until this is dropped.
pub(super) struct Call {
    table: Arc<Table>,
    inode: u64,
    who: LockOwner,
    turns: Arc<Turns>,
    releases: watch::Sender<()>,
    pub(super) interrupted: watch::Sender<bool>,
}

impl Call {
    pub(super) fn new(table: &Arc<Table>, inode: u64, who: LockOwner) -> Self {
        let (turns, releases) = table.owners().enter(inode, who);
        Self {
            table: Arc::clone(table),
            inode,
            who,
            turns,
            releases,
            interrupted: watch::Sender::default(),
        }
    }

    pub(super) async fn lock(
        self,
        range: Range<u64>,
        kind: LockKind,
        if_held: IfHeld,
        (handle, pid): (u64, u32),
    ) -> Result<(), IoError> {
        // A downgrade must not fail with EINTR.
        let may_downgrade =
            kind == LockKind::Shared && self.table.owners().holds(self.inode, self.who);
        let is_interruptible = !may_downgrade;
        self.queue(is_interruptible, self.releases.closed()).await?;
        let mut displaced = false;
        loop {
            let turn = self.turns.take(displaced);
            let mut held = self.queue(is_interruptible, turn).await?;
            let change = self.change(&mut held, range.clone(), Some(kind), if_held);
            let done = change.await;
            if done.is_ok() {
                (held.handle, held.pid) = (handle, pid);
            }
            self.end_turn(&mut held)?;
            displaced = matches!(done, Err(IoError::Interrupted)) && !*self.interrupted.borrow();
            if !displaced {
                return done;
            }
        }
    }

    pub(super) async fn unlock(self, range: Range<u64>) -> Result<(), IoError> {
        let mut held = self.turns.take(false).await;
        let done = self.change(&mut held, range, None, IfHeld::Wait).await;
        self.end_turn(&mut held).and(done)
    }

    /// Unlocks everything if the last lock was taken through `handle`. From this call on, new locks in the file wait
    /// for the unlock, because close(2) returns without waiting for it.
    pub(super) fn release(self, handle: u64) -> impl Future<Output = Result<(), IoError>> {
        let releasing = self.releases.subscribe();
        async move {
            let _releasing = releasing;
            let mut held = self.turns.take(false).await;
            if held.handle != handle {
                return Ok(());
            }
            let done = self.change(&mut held, 0..END, None, IfHeld::Wait).await;
            self.end_turn(&mut held).and(done)
        }
    }

    /// Runs `F_GETLK`. It first tries to lock the range, because listing the servers' locks is slow and not atomic.
    pub(super) async fn test(
        self,
        range: Range<u64>,
        kind: LockKind,
    ) -> Result<Option<Conflict>, IoError> {
        let Self { inode, who, .. } = self;
        self.queue(true, self.releases.closed()).await?;
        for attempt in 0..GETLK_ATTEMPTS {
            if self.is_free(range.clone(), kind, attempt == 0).await? {
                return Ok(None);
            }
            if let Some(local) = self.table.owners().in_the_way(inode, who, &range, kind) {
                return Ok(Some(local));
            }
            let locks = range_locks(&self.table.node);
            let listing = locks.in_the_way(inode, number_of(who), &range, kind);
            match self.queue(true, listing).await? {
                Ok(Some(lock)) => {
                    return Ok(Some((lock.kind, lock.range.start, lock.range.end - 1, 0)));
                }
                Ok(None) => {}
                Err(_) => break,
            }
        }
        // The holder is unknown, so report the range itself.
        let kind = match self.is_free(range.clone(), LockKind::Shared, false).await? {
            true if kind == LockKind::Shared => return Ok(None),
            true => LockKind::Shared,
            false => LockKind::Exclusive,
        };
        Ok(Some((kind, range.start, range.end - 1, 0)))
    }

    /// Waits for `work`, which may be queued behind a trylock that waits for an unresponsive holder.
    async fn queue<T>(
        &self,
        is_interruptible: bool,
        work: impl Future<Output = T>,
    ) -> Result<T, IoError> {
        match is_interruptible {
            true => self.caller(&|| true).after_others(work).await,
            false => Ok(work.await),
        }
    }

    async fn is_free(
        &self,
        range: Range<u64>,
        kind: LockKind,
        is_patient: bool,
    ) -> Result<bool, IoError> {
        let mut held = self.queue(true, self.turns.take(false)).await?;
        let change = self.plan(&mut held, range, Some(kind))?;
        let locks = range_locks(&self.table.node);
        let caller = Caller {
            is_patient,
            ..self.caller(&|| true)
        };
        let free = held.ranges.probe(locks, self.inode, caller, &change).await;
        self.end_turn(&mut held).and(free)
    }

    async fn change(
        &self,
        held: &mut Held,
        range: Range<u64>,
        kind: Option<LockKind>,
        if_held: IfHeld,
    ) -> Result<(), IoError> {
        let may_hold = || self.table.owners().holds_anywhere(self.who);
        let (locks, inode) = (range_locks(&self.table.node), self.inode);
        let has_glock = || self.table.glocks.cached(GlockName::inode(inode)) == State::Ex;
        let caller = Caller {
            has_glock: &has_glock,
            ..self.caller(&may_hold)
        };
        match (self.who, kind) {
            (LockOwner::Fcntl(_), _) => {
                let change = self.plan(held, range, kind)?;
                let ranges = &mut held.ranges;
                ranges.apply(locks, inode, caller, change, if_held).await
            }
            (LockOwner::Flock(_), Some(kind)) => {
                held.reserve(&self.table.room, 1)?;
                held.whole.lock(locks, inode, caller, kind, if_held).await
            }
            (LockOwner::Flock(_), None) => held.whole.unlock(locks, inode, caller).await,
        }
    }

    fn plan(
        &self,
        held: &mut Held,
        range: Range<u64>,
        kind: Option<LockKind>,
    ) -> Result<Change, IoError> {
        let change = held.ranges.plan(range, kind)?;
        held.reserve(&self.table.room, change.blocks)?;
        Ok(change)
    }

    fn end_turn(&self, held: &mut Held) -> Result<(), IoError> {
        self.table.owners().note(self.inode, self.who, held);
        held.reserve(&self.table.room, held.locks())
    }

    fn caller<'a>(&'a self, may_hold: &'a (dyn Fn() -> bool + Sync)) -> Caller<'a> {
        Caller {
            owner: number_of(self.who),
            interrupted: &self.interrupted,
            displaced: Some(&self.turns.displaced),
            may_hold,
            has_glock: &|| false,
            is_patient: true,
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.table.owners().leave(self.inode, self.who);
    }
}
