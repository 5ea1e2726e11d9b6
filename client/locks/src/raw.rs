//! The state of an uncached lock, shared by its guard and the driver (the session's event loop), and the value block
//! that the lock has read.

use std::collections::BTreeSet;
use std::task::{Context, Poll, Waker};

use dlm_core::link::OperationKind;
use dlm_core::{LockId, Mode, RequestFlags, Status, StatusFlags, Token, ValueBlock};
use glock_core::session::Completion;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A resource's value block as a lock read it.
///
/// Do not trust a value that is not valid: its writer may have died in the middle of an update, so check the data that
/// it describes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// The last stored value.
    Valid(ValueBlock),
    /// The old bytes, after the last writer was lost or invalidated them ([`RequestFlags::IVVALBLK`]). Storing a value
    /// makes it valid again.
    NotValid(ValueBlock),
}

impl Value {
    pub(crate) fn new(block: ValueBlock, flags: StatusFlags) -> Self {
        if flags.contains(StatusFlags::VALNOTVALID) {
            Self::NotValid(block)
        } else {
            Self::Valid(block)
        }
    }

    /// Returns the bytes if they are valid. They have the lockspace's value length.
    #[must_use]
    pub fn valid(&self) -> Option<&[u8]> {
        match self {
            Self::Valid(block) => Some(block.as_bytes()),
            Self::NotValid(_) => None,
        }
    }

    /// Returns whether the bytes can be trusted.
    #[must_use]
    pub const fn is_valid(&self) -> bool {
        matches!(self, Self::Valid(_))
    }

    /// Returns the bytes, valid or not.
    #[must_use]
    pub fn whatever_it_is(&self) -> &[u8] {
        match self {
            Self::Valid(block) | Self::NotValid(block) => block.as_bytes(),
        }
    }
}

pub(crate) struct RawLock {
    state: Mutex<RawState>,
}

struct RawState {
    /// Changes to the orphan's id if the request adopts one.
    lock: LockId,
    mode: Option<Mode>,
    token: Token,
    flags: StatusFlags,
    /// The value block, as the last grant read it.
    value: Option<Value>,
    busy: Busy,
    /// The guard was dropped, so the lock must be released.
    abandoned: bool,
    /// The lock is gone, because its session, task or lockspace has ended.
    lost: bool,
    answer: Option<oneshot::Sender<Status>>,
    /// Unread blocking callbacks, at most one per mode.
    blocked: BTreeSet<Mode>,
    /// Wakes the reader of the blocking callbacks.
    waker: Option<Waker>,
}

/// The operation in progress.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Busy {
    #[default]
    No,
    /// A request or conversion, which can be cancelled.
    Waits,
    Unlocks,
}

impl RawState {
    fn listen(&mut self) -> oneshot::Receiver<Status> {
        let (sender, receiver) = oneshot::channel();
        if !self.lost {
            self.answer = Some(sender);
        }
        receiver
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl RawLock {
    pub(crate) fn new(lock: LockId) -> Self {
        let state = Mutex::new(RawState {
            lock,
            mode: None,
            token: Token::default(),
            flags: StatusFlags::empty(),
            value: None,
            busy: Busy::No,
            abandoned: false,
            lost: false,
            answer: None,
            blocked: BTreeSet::new(),
            waker: None,
        });
        Self { state }
    }

    pub(crate) fn lock(&self) -> LockId {
        self.state.lock().lock
    }

    pub(crate) fn flags(&self) -> StatusFlags {
        self.state.lock().flags
    }

    pub(crate) fn value(&self) -> Option<Value> {
        self.state.lock().value.clone()
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.state.lock().lost
    }

    pub(crate) fn mode(&self) -> Option<Mode> {
        self.state.lock().mode
    }

    pub(crate) fn token(&self) -> Token {
        self.state.lock().token
    }

    /// Returns whether the operation in progress can be cancelled.
    pub(crate) fn waits(&self) -> bool {
        self.state.lock().busy == Busy::Waits
    }

    /// Records a new operation and returns the receiver of its status. If the lock is lost, the receiver is closed.
    pub(crate) fn begin(&self, busy: Busy) -> oneshot::Receiver<Status> {
        let mut state = self.state.lock();
        if !state.lost {
            state.busy = busy;
        }
        state.listen()
    }

    /// Returns a receiver for the status of the operation in progress, if there is one.
    pub(crate) fn watch_pending(&self) -> Option<oneshot::Receiver<Status>> {
        let mut state = self.state.lock();
        (state.busy != Busy::No).then(|| state.listen())
    }

    /// Applies a reply. Returns an unlock if the lock is held and its guard was dropped.
    pub(crate) fn done(&self, done: Completion) -> Option<OperationKind> {
        let value = done.value.map(|block| Value::new(block, done.flags));
        let mut state = self.state.lock();
        state.busy = Busy::No;
        state.mode = done.mode;
        if !matches!(done.status, Status::Refused(_)) {
            state.flags = done.flags;
        }
        if done.status == Status::Adopted {
            state.lock = done.lock;
        }
        if matches!(done.status, Status::Granted | Status::Adopted) {
            state.token = done.token;
            state.value = value;
        }
        if let Some(answer) = state.answer.take() {
            // If the future was dropped, the guard is either dropped too or reads the state later.
            let _ = answer.send(done.status);
        }
        let unlocks = state.abandoned && state.mode.is_some() && !state.lost;
        unlocks.then(|| {
            state.busy = Busy::Unlocks;
            lazy_unlock(state.lock)
        })
    }

    pub(crate) fn blocking(&self, mode: Mode) {
        let mut state = self.state.lock();
        state.blocked.insert(mode);
        state.wake();
    }

    pub(crate) fn weakened(&self, mode: Mode) {
        self.state.lock().mode = Some(mode);
    }

    /// Marks the lock as gone and wakes all its waiters.
    pub(crate) fn lost(&self) {
        let mut state = self.state.lock();
        state.lost = true;
        state.mode = None;
        state.busy = Busy::No;
        state.answer = None;
        state.wake();
    }

    pub(crate) fn poll_blocked(&self, context: &mut Context<'_>) -> Poll<Option<Mode>> {
        let mut state = self.state.lock();
        if state.lost || state.abandoned {
            return Poll::Ready(None);
        }
        match state.blocked.pop_last() {
            Some(mode) => Poll::Ready(Some(mode)),
            None => {
                state.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Records that the guard was dropped, and returns the operation to send. If an operation is in progress,
    /// [`RawLock::done`] unlocks after its reply.
    pub(crate) fn abandon(&self) -> Option<OperationKind> {
        let mut state = self.state.lock();
        let lock = state.lock;
        state.wake();
        let first = !std::mem::replace(&mut state.abandoned, true);
        match state.busy {
            _ if state.lost || !first => None,
            Busy::Waits => Some(OperationKind::Cancel { lock }),
            Busy::Unlocks => None,
            Busy::No if state.mode.is_some() => {
                state.busy = Busy::Unlocks;
                Some(lazy_unlock(lock))
            }
            Busy::No => None,
        }
    }
}

/// Builds the unlock for a dropped guard. No task waits for its reply, so the server may delay the reply.
const fn lazy_unlock(lock: LockId) -> OperationKind {
    OperationKind::Unlock {
        lock,
        flags: RequestFlags::empty(),
        value: None,
        quiet: true,
    }
}
