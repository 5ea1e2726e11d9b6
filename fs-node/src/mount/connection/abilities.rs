//! Tells which features and bugs the running kernel has. `../kernels/` has the workarounds.

/// What differs between the kernels that we support.
#[derive(Clone, Copy, Default)]
pub(crate) struct Abilities {
    /// Since Linux 6.6, a handle that bypasses the cache can be mapped shared.
    pub(crate) maps_any_handle: bool,
    /// Whether io_uring may try a read without `O_NONBLOCK` before it uses a worker. Linux 6.1 does not, and 6.12 does.
    pub(crate) tries_reads_first: bool,
    /// Since Linux 6.16, an invalidation waits for write-backs that it has not started itself.
    pub(crate) awaits_write_backs: bool,
    /// Since Linux 6.17, a write-back zeroes the part of its page that lies past EOF. Linux 6.16 has the same FUSE
    /// protocol version.
    pub(crate) zeroes_last_page: bool,
    /// Since Linux 6.18, the daemon can have unused inodes evicted.
    pub(crate) prunes: bool,
}

impl Abilities {
    /// Takes the minor version of the kernel's FUSE protocol.
    pub(crate) const fn of(minor: u32, maps_any_handle: bool) -> Self {
        Self {
            maps_any_handle,
            tries_reads_first: minor >= 40,
            awaits_write_backs: minor >= 44,
            zeroes_last_page: minor >= 44,
            prunes: minor >= 45,
        }
    }
}
