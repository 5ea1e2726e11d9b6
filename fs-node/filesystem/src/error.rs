//! The errors of operations on a mounted volume, and their `errno`.

use dlm_locks::glocks::GlockError;
use fs_core::gfs2::Error;

/// Why an I/O transferred nothing.
#[derive(Debug, thiserror::Error)]
pub enum IoError {
    /// The buffer's first byte is not mapped, or not with the access needed.
    #[error("EFAULT: the buffer's first address is not mapped with the access that the I/O needs")]
    Fault,
    /// The offset, an address or a length of a direct I/O is unaligned.
    #[error(
        "EINVAL: for direct I/O, the offset, addresses and lengths must be multiples of {align}"
    )]
    Unaligned {
        /// The required alignment in bytes.
        align: usize,
    },
    /// The filesystem refused the operation, or is damaged.
    #[error("{code}: {0}", code = errno_name(errno_of(.0)))]
    Filesystem(Error),
    /// The page lies beyond the end of the mapped file.
    #[error("EFAULT: inode {inode} has no page {index}")]
    NoPage {
        inode: u64,
        /// The page, counted from 0.
        index: usize,
    },
    /// The node has withdrawn from the volume.
    #[error("EIO: the node has withdrawn: {0}")]
    Withdrawn(String),
    /// A mapped page is unavailable.
    #[error("EFAULT: {0}")]
    Bus(#[from] BusError),
    /// A wait for a lock ended because the node was told to interrupt its tasks.
    #[error("EINTR: interrupted while waiting for a lock")]
    Interrupted,
    /// Another owner has locked the file or the range.
    #[error("EAGAIN: another owner holds a conflicting lock; try again later")]
    WouldBlock,
    /// Waiting for this range lock would deadlock.
    #[error("EDEADLK: waiting for this lock would deadlock; release this task's other locks first")]
    Deadlock,
    /// The task has reached the limit for range locks on one file.
    #[error(
        "ENOLCK: the task's locks in this file are too many or too fragmented; lock fewer and larger ranges"
    )]
    TooManyLocks,
    /// The lock server's session is gone, and all locks with it.
    #[error("EIO: {0}")]
    SessionLost(String),
    /// The glock layer refused, or one of its hooks (such as the write-back before a release) failed.
    #[error("EIO: {0}")]
    Lock(String),
    /// The volume's device failed.
    #[error("EIO: the volume: {0}")]
    Volume(#[from] std::io::Error),
}

/// A mapped page cannot be faulted in. A program would get SIGBUS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("SIGBUS: cannot access a page of the mapping: the volume failed, or the session is lost")]
pub struct BusError;

impl From<Error> for IoError {
    fn from(error: Error) -> Self {
        Self::Filesystem(error)
    }
}

impl From<GlockError> for IoError {
    fn from(error: GlockError) -> Self {
        match error {
            GlockError::Interrupted => Self::Interrupted,
            GlockError::SessionLost(why) => Self::SessionLost(why.to_string()),
            other => Self::Lock(other.to_string()),
        }
    }
}

/// Maps an error of the filesystem to its `errno`.
const fn errno_of(error: &Error) -> i32 {
    match error {
        Error::Io { .. } | Error::Corrupt(_) | Error::Needs(_) => libc::EIO,
        Error::NotFound => libc::ENOENT,
        Error::Exists => libc::EEXIST,
        Error::NotDirectory => libc::ENOTDIR,
        Error::IsDirectory => libc::EISDIR,
        Error::NotEmpty => libc::ENOTEMPTY,
        Error::NameTooLong => libc::ENAMETOOLONG,
        Error::NoSpace => libc::ENOSPC,
        Error::QuotaExceeded => libc::EDQUOT,
        Error::TooLarge => libc::EFBIG,
        Error::TooManyLinks => libc::EMLINK,
        Error::Invalid => libc::EINVAL,
        Error::NoAttribute => libc::ENODATA,
        Error::NotPermitted => libc::EPERM,
        Error::Busy => libc::EBUSY,
        Error::OutOfRange => libc::ERANGE,
        Error::NotSupported => libc::EOPNOTSUPP,
    }
}

const fn errno_name(errno: i32) -> &'static str {
    match errno {
        libc::ENOENT => "ENOENT",
        libc::EEXIST => "EEXIST",
        libc::ENOTDIR => "ENOTDIR",
        libc::EISDIR => "EISDIR",
        libc::ENOTEMPTY => "ENOTEMPTY",
        libc::ENAMETOOLONG => "ENAMETOOLONG",
        libc::ENOSPC => "ENOSPC",
        libc::EDQUOT => "EDQUOT",
        libc::EFBIG => "EFBIG",
        libc::EMLINK => "EMLINK",
        libc::EINVAL => "EINVAL",
        libc::ENODATA => "ENODATA",
        libc::EPERM => "EPERM",
        libc::EBUSY => "EBUSY",
        libc::ERANGE => "ERANGE",
        libc::EOPNOTSUPP => "EOPNOTSUPP",
        libc::EFAULT => "EFAULT",
        libc::EINTR => "EINTR",
        libc::EAGAIN => "EAGAIN",
        _ => "EIO",
    }
}

impl IoError {
    /// Returns the `errno` that the system call would set.
    #[must_use]
    pub fn errno(&self) -> i32 {
        match self {
            Self::Fault | Self::Bus(_) | Self::NoPage { .. } => libc::EFAULT,
            Self::Unaligned { .. } => libc::EINVAL,
            Self::Interrupted => libc::EINTR,
            Self::WouldBlock => libc::EAGAIN,
            Self::Deadlock => libc::EDEADLK,
            Self::TooManyLocks => libc::ENOLCK,
            Self::Filesystem(error) => errno_of(error),
            Self::SessionLost(_) | Self::Lock(_) | Self::Withdrawn(_) => libc::EIO,
            Self::Volume(error) => error.raw_os_error().unwrap_or(libc::EIO),
        }
    }
}
