//! The result codes of lock operations (request, conversion, unlock, cancel), and the reasons for refusing one.

use core::fmt;

/// The result of an operation.
///
/// The variants follow fs/dlm's completion statuses. The codes in parentheses are what a user of fs/dlm would see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Status {
    /// The lock is held in the mode asked for, or in the alternative one (0).
    Granted,
    /// `NOQUEUE` was set and it cannot be granted now (-EAGAIN). A conversion keeps its old mode.
    TryFailed,
    /// The operation failed because it is part of a deadlock (-EDEADLK). A conversion keeps its old mode; a new lock is
    /// removed.
    Deadlock,
    /// The request was cancelled: a new lock is gone, a conversion keeps its old mode (-DLM_ECANCEL).
    Cancelled,
    /// The lock is gone (-DLM_EUNLOCK). It also ends the operation that was in progress on the lock.
    Unlocked,
    /// The cancel found nothing waiting, because the operation was already granted or refused (0). Nothing changed.
    NothingToCancel,
    /// The cancel ended a waiting request or conversion, which received the reply [`Status::Cancelled`].
    CancelDone,
    /// The request adopted an orphan: a lock that outlived its owner. It keeps its old id, which the reply carries.
    Adopted,
    /// The operation was not accepted, and nothing changed.
    Refused(Refusal),
}

/// Why an operation was refused. Nothing changed, and the remedy is up to the caller.
///
/// If several causes apply, the first check that fails determines the refusal. A request checks the session, the
/// lockspace, CONVERT, ORPHAN, the other flags, the number of locks, the lock id, the number of resources and the queue
/// length, in that order. A conversion checks the lock id, the flags, `Busy`, QUECVT, the value and the queue length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The resource's name is longer than 64 bytes (-EINVAL).
    NameLength,
    /// The value is longer than the lockspace's value blocks (-EINVAL).
    ValueLength,
    /// A flag conflicts with the operation or with another flag (-EINVAL).
    Flags,
    /// The lock id is in use in this session already (-EINVAL).
    LockIdInUse,
    /// The session has no lock of this id (-ENOENT).
    NoSuchLock,
    /// The session has no orphan of this name (-ENOENT).
    NoSuchOrphan,
    /// The session's orphans of this name are held in other modes (-EAGAIN).
    OrphanMode,
    /// The session has not opened this lockspace (-EINVAL).
    NoSuchLockspace,
    /// The lock has an operation in progress; wait for its reply or cancel it (-EBUSY).
    Busy,
    /// The lock was already cancelled, and no conversion was requested since (-EINVAL).
    AlreadyCancelled,
    /// The session has reached its limit of held and waiting locks; unlock some.
    LocksPerSession,
    /// The resource's queue is full; try again later.
    QueueLength,
    /// The server has reached its limit of resources; try again later.
    Resources,
    /// The session is not known to the server (any more); join again.
    NoSuchSession,
}

impl Refusal {
    /// Returns one line that says what went wrong and what the caller can do.
    #[must_use]
    pub const fn advice(self) -> &'static str {
        match self {
            Self::NameLength => "a resource name has at most 64 bytes",
            Self::ValueLength => "the value is longer than the lockspace's value blocks",
            Self::Flags => "these flags conflict with each other or with this operation",
            Self::LockIdInUse => "the lock id is in use in this session; choose another",
            Self::NoSuchLock => "this session has no lock of that id",
            Self::NoSuchOrphan => "this session has no orphan of that name",
            Self::OrphanMode => {
                "the orphan of that name is held in another mode; request that mode"
            }
            Self::NoSuchLockspace => "open the lockspace in this session first",
            Self::Busy => "the lock has an operation in progress; wait for its reply or cancel it",
            Self::AlreadyCancelled => "the lock was already cancelled, and has no waiting request",
            Self::LocksPerSession => "the session has reached its limit of locks; unlock some",
            Self::QueueLength => "too many locks are queued on this resource; try again later",
            Self::Resources => "the server has reached its limit of resources; try again later",
            Self::NoSuchSession => "the session is not known to the server; join again",
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.advice())
    }
}

impl core::error::Error for Refusal {}
