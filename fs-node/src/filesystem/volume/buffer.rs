//! A pool of aligned buffers for direct I/O. Faulting in a new buffer's pages would take longer than the transfer.

use std::ops::{Deref, DerefMut};
use std::sync::Mutex;

use crate::filesystem::locked;
use crate::filesystem::store::AlignedBuf;

/// The size of a reused buffer, and of the kernel's largest request to a FUSE mount.
pub(super) const BUFFER_BYTES: usize = 1 << 20;

/// The maximum number of unused buffers in the pool: enough for a full write-behind queue and for concurrent readers.
const SPARE_MAX: usize = 48;

static SPARE: Mutex<Vec<AlignedBuf>> = Mutex::new(Vec::new());

/// A buffer with old contents, which its user must overwrite.
#[derive(Debug)]
pub(crate) struct Buffer(Option<AlignedBuf>);

impl Buffer {
    pub(crate) fn at_least(bytes: usize) -> Self {
        let spare = (bytes <= BUFFER_BYTES)
            .then(|| locked(&SPARE).pop())
            .flatten();
        Self(spare.or_else(|| Some(AlignedBuf::new(bytes.max(BUFFER_BYTES)))))
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let mut spare = locked(&SPARE);
        if self.len() == BUFFER_BYTES && spare.len() < SPARE_MAX {
            spare.extend(self.0.take());
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.0.as_deref_mut().unwrap_or_default()
    }
}
