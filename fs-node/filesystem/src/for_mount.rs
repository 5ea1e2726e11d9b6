//! What the FUSE mount uses beyond the public interface. The mount calls the filesystem's operations directly, because
//! it has to decide when their glocks are taken and released. Any of this may change in any version.

use std::sync::Arc;

use crate::Node;
pub use crate::advisory::{Caller, Change, HeldFile, HeldRanges, RangeLocks};
pub use crate::budget::BUDGET;
pub use crate::cache::CachedInode;
pub use crate::glock_request;
pub use crate::heap::return_free_memory;
pub use crate::latencies::Latencies;
pub use crate::stop_points::stop_point;
pub use crate::store::aio::Aio;
pub use crate::store::lease_timer::{has_time_for_a_write, time_for_writes};
pub use crate::vfs::{
    Allocation, Filesystem, KernelCaches, Queued, SHORT_TAIL_BYTES, WriteKind, WritePosition,
    needs_access_time,
};
pub use crate::volume::{Buffer, Transfer, now};

#[must_use]
pub fn filesystem_of(node: &Node) -> &Arc<Filesystem> {
    &node.inner().filesystem
}

#[must_use]
pub fn range_locks(node: &Node) -> &Arc<RangeLocks> {
    node.range_locks()
}
