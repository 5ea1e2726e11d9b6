//! Remembers each thread's last uncached read, from which `buffers.rs` tells whether a pinned buffer is still valid.

use std::collections::HashMap;

use parking_lot::{Mutex, RwLock};

#[derive(Default)]
pub(super) struct Buffers {
    /// The id of each thread's last uncached read.
    pub(super) readers: Mutex<HashMap<u32, u64>>,
    /// Read-locked while the kernel copies a reply's data, so that no invalidation begins meanwhile.
    pub(super) copying: RwLock<()>,
}
