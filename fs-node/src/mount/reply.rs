//! The errors of FUSE requests, and the functions that reply to requests.

use fs_node_filesystem::IoError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Errno(pub(super) i32);

pub(super) const EINTR: Errno = Errno(libc::EINTR);
pub(super) const EIO: Errno = Errno(libc::EIO);
pub(super) const ENOENT: Errno = Errno(libc::ENOENT);
/// Makes the kernel look the path up once more.
pub(super) const ESTALE: Errno = Errno(libc::ESTALE);

impl From<IoError> for Errno {
    fn from(error: IoError) -> Self {
        Self(error.errno())
    }
}

pub(crate) type Reply<T> = Box<dyn FnOnce(Result<T, Errno>) + Send>;
pub(crate) type DataReply = Box<dyn FnOnce(Result<&[u8], Errno>) + Send>;
