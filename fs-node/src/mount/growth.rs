//! The ioctl by which `fs-node grow` and `fs-node add-journals` ask a mount's daemon to enlarge the volume or add
//! journals. The request and the reply are JSON, padded with spaces.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use fs_node_filesystem::Node;
use fs_node_filesystem::node::{Grown, Growth};
use serde::Serialize;

use super::callers::caller::Caller;
use super::reply::Errno;

const MESSAGE_BYTES: usize = 4096;
/// The maximum length of an error text. It fits the message, since JSON takes at most six bytes for a character.
const ERROR_CHARACTERS_MAX: usize = 600;

/// `_IOWR('G', 0x80, char[MESSAGE_BYTES])`
pub(super) const GROW: u32 = 0xc000_4780 | (MESSAGE_BYTES as u32) << 16;

fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = serde_json::to_vec(message).expect("the message has no map");
    bytes.resize(MESSAGE_BYTES, b' ');
    bytes
}

/// Calls [`crate::Node::grow`] in the daemon that serves `directory`, which must be in one of our mounts.
///
/// Fails if the daemon cannot be asked, or reports a failure.
pub fn grow(directory: &Path, growth: Growth) -> io::Result<Grown> {
    let (file, mut message) = (File::open(directory)?, encode(&growth));
    // SAFETY: the buffer has the size that the command's number states.
    if unsafe { libc::ioctl(file.as_raw_fd(), GROW as _, message.as_mut_ptr()) } < 0 {
        let error = io::Error::last_os_error();
        return Err(io::Error::other(match error.raw_os_error() {
            Some(libc::ENOTTY | libc::EINVAL) => {
                "its daemon runs an earlier version of fs-node; unmount it, and mount it again"
                    .into()
            }
            Some(libc::EPERM) => "run this as root, or as the user who mounted it".into(),
            Some(libc::EROFS) => "it is mounted read-only; run this on a writable mount".into(),
            _ => format!("{error}; mount it again, and check with fs-node inspect what was added"),
        }));
    }
    let answer: Result<Grown, String> = serde_json::from_slice(&message)?;
    answer.map_err(io::Error::other)
}

/// Serves the ioctl on the daemon's side.
pub(super) fn serve(
    node: &Node,
    caller: Caller,
    is_read_only: bool,
    input: &[u8],
) -> Result<Vec<u8>, Errno> {
    // The daemon's own user can write the device anyway.
    let is_own = caller.uid == Some(rustix::process::geteuid().as_raw());
    if !caller.is_root() && !is_own {
        return Err(Errno(libc::EPERM));
    }
    if is_read_only {
        return Err(Errno(libc::EROFS));
    }
    let growth = serde_json::from_slice(input).map_err(|_| Errno(libc::EINVAL))?;
    let grown = node.grow(growth).map_err(|error| {
        let error = error.to_string();
        String::from_iter(error.chars().take(ERROR_CHARACTERS_MAX))
    });
    Ok(encode(&grown))
}
