//! Serves the ioctls: an inode's flags, `FITRIM`, and the growth of the volume.

use std::sync::Arc;

use fs_node_filesystem::Node;
use rustix::fs::IFlags;

use super::basics::Basics;
use super::call::Call;
use super::connection::Connection;
use super::growth::{self, GROW};
use super::names::NameWork;
use super::options::MountOptions;
use super::reply::Errno;

/// `_IOWR('X', 121, struct fstrim_range)`
const FITRIM: u32 = 0xc018_5879;
/// `_IOR('X', 31, struct fsxattr)`. The kernel reads it before it sets flags.
const FS_IOC_FSGETXATTR: u32 = 0x801c_581f;
const FSXATTR_BYTES: usize = 28;
/// Pairs of an `FS_*_FL` bit and its `FS_XFLAG_*` bit: sync, immutable, append, noatime.
const XFLAGS: [(u32, u32); 4] = [(0x8, 0x20), (0x10, 0x8), (0x20, 0x10), (0x80, 0x40)];

pub(super) struct Ioctls {
    node: Node,
    options: Arc<MountOptions>,
    connection: Arc<Connection>,
    names: Arc<NameWork>,
}

impl Ioctls {
    pub(super) fn new(basics: &Basics, names: &Arc<NameWork>) -> Self {
        Self {
            node: basics.node.clone(),
            options: Arc::clone(&basics.options),
            connection: Arc::clone(&basics.connection),
            names: Arc::clone(names),
        }
    }

    pub(super) fn serve(&self, call: &Call, command: u32, input: &[u8]) -> Result<Vec<u8>, Errno> {
        let flags = || call.read(|filesystem, owner, number| filesystem.flags(owner, number));
        match command {
            FITRIM => self.trim(call, input),
            GROW => growth::serve(&self.node, call.caller, self.options.read_only, input),
            FS_IOC_FSGETXATTR => {
                let flags = flags()?;
                let set = XFLAGS.iter().filter(|(flag, _)| flags & flag != 0);
                let xflags: u32 = set.map(|(_, xflag)| xflag).sum();
                Ok([&xflags.to_ne_bytes()[..], &[0; FSXATTR_BYTES - 4]].concat())
            }
            _ if command == libc::FS_IOC_GETFLAGS as u32 => Ok(flags()?.to_ne_bytes().to_vec()),
            _ if command == libc::FS_IOC_SETFLAGS as u32 => {
                let flags = u32::from_ne_bytes(*input.first_chunk().ok_or(Errno(libc::EINVAL))?);
                call.change(|fs, owner, number| fs.set_flags(owner, number, flags))?;
                // Make the sync flag durable, because the file's writers rely on it even after a crash.
                if flags & IFlags::SYNC.bits() != 0 {
                    call.sync_changes()?;
                }
                self.connection.kernel().drop_attributes(call.inode.number);
                Ok(Vec::new())
            }
            _ => Err(Errno(libc::ENOTTY)),
        }
    }

    fn trim(&self, call: &Call, input: &[u8]) -> Result<Vec<u8>, Errno> {
        // The kernel checks no permission for this ioctl.
        if !call.caller.is_root() {
            return Err(Errno(libc::EPERM));
        }
        if self.options.read_only {
            return Err(Errno(libc::EROFS));
        }
        let (&[start, length, length_min], []) = input.as_chunks() else {
            return Err(Errno(libc::EINVAL));
        };
        let [from, bytes, least] = [start, length, length_min].map(u64::from_ne_bytes);
        self.names.free_forgotten();
        let range = from..from.saturating_add(bytes);
        let trimmed = call
            .filesystem()
            .trim(call.owner, range, least, || call.caller.is_killed())?;
        Ok([start, trimmed.to_ne_bytes(), length_min].concat())
    }
}
