//! Attaches small BPF programs to the kernel, for two events of which FUSE does not tell the daemon: a lock on a
//! directory (`directory_locks.rs`), and a direct read that loses its data (`lost_reads.rs`).
//!
//! The programs need root and the kernel's BTF, and some kernels refuse them. The mount then logs a warning, and runs
//! without them.
//!
//! The kernel limits the programs on one function, so it accepts them for about 38 mounts on a host. `bpftool prog`
//! lists them with names that begin with `glockwork_`.

mod assembler;
mod directory_locks;
pub(crate) mod lost_reads;
mod system_call;
mod types;

use self::directory_locks::DirectoryLocks;
use self::lost_reads::LostReads;
use super::notify::Kernel;

/// Which programs a mount needs.
#[derive(Clone, Copy, Default)]
pub(crate) struct Needs {
    pub(crate) refuses_directory_locks: bool,
    pub(crate) detects_lost_reads: bool,
}

/// The programs of one mount. Dropping this detaches them.
pub(super) struct Programs {
    _directory_locks: Option<DirectoryLocks>,
    pub(super) lost_reads: Option<LostReads>,
}

impl Programs {
    pub(super) fn attach(kernel: &Kernel, needs: Needs) -> Self {
        let (major, minor) = kernel.mount.device;
        let device = major << 20 | minor;
        let (mut directory_locks, mut lost_reads) = (None, None);
        if needs.refuses_directory_locks {
            // An unmount ends the connection before it destroys the superblock.
            match DirectoryLocks::refuse(device, || !kernel.readers.has_ended()) {
                Ok(programs) => directory_locks = Some(programs),
                Err(error) => tracing::warn!(
                    %error,
                    "a lock on a directory will exclude only programs on this host, because the daemon cannot attach a BPF program; see docs/mount-semantics.md#file-locks"
                ),
            }
        }
        if needs.detects_lost_reads {
            match LostReads::watch(device) {
                Ok(programs) => lost_reads = Some(programs),
                Err(error) => tracing::warn!(
                    %error,
                    "a direct read into a mapping can be lost without an error, because the daemon cannot attach a BPF program; see docs/mount-semantics.md#direct-reads-of-other-filesystems"
                ),
            }
        }
        Self {
            _directory_locks: directory_locks,
            lost_reads,
        }
    }
}
