//! Agrees with the kernel on the FUSE features of a new connection.

use std::io;

use fuser::{InitFlags, KernelConfig, Version};

use crate::mount::connection::abilities::Abilities;
use crate::mount::daemon::Daemon;

/// The required FUSE features, all of which Linux 6.1 has. `WRITEBACK_CACHE` is left out, because the kernel would
/// ignore other nodes' size changes. `ASYNC_DIO` needs a mount option: without that option, `read` replies to direct
/// reads with no data, which `ASYNC_DIO` would treat as EOF.
const CAPABILITIES: InitFlags = InitFlags::FUSE_PARALLEL_DIROPS
    .union(InitFlags::FUSE_EXPLICIT_INVAL_DATA)
    .union(InitFlags::FUSE_HANDLE_KILLPRIV_V2)
    .union(InitFlags::FUSE_POSIX_LOCKS)
    .union(InitFlags::FUSE_FLOCK_LOCKS)
    .union(InitFlags::FUSE_POSIX_ACL)
    .union(InitFlags::FUSE_DONT_MASK)
    .union(InitFlags::FUSE_CACHE_SYMLINKS)
    .union(InitFlags::FUSE_EXPORT_SUPPORT)
    .union(InitFlags::FUSE_HAS_IOCTL_DIR);

const WRITE_BYTES_MAX: u32 = 1 << 20; // The kernel's default limit for a WRITE request.

/// Serves the INIT request.
pub(super) fn negotiate(daemon: &Daemon, config: &mut KernelConfig) -> io::Result<()> {
    let mut needed = CAPABILITIES;
    needed.set(
        InitFlags::FUSE_ASYNC_DIO,
        daemon.basics.options.async_direct_io,
    );
    let added = config.add_capabilities(needed);
    added.map_err(|missing| {
        io::Error::other(format!(
            "the kernel lacks {missing:?}; use Linux 6.1 or later"
        ))
    })?;
    let mapping = config.add_capabilities(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP);
    let Version(_, minor) = config.kernel_abi();
    daemon
        .basics
        .connection
        .set_abilities(Abilities::of(minor, mapping.is_ok()));
    // Read-ahead that waits for a glock must not use up this limit, or it blocks an invalidation's write-back.
    config.set_max_background(u16::MAX).expect("not 0");
    config.set_max_write(WRITE_BYTES_MAX).expect("in range");
    Ok(())
}
