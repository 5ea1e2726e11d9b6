//! Replaces the kernel's cached file size with a huge *placeholder* while another node may extend the file.
//!
//! `sendfile`, `splice`, `copy_file_range` and page faults compare their offset with the cached size, and report EOF
//! without a request. No invalidation helps, because they do not check whether the cached attributes are valid. With
//! the placeholder, every offset lies before EOF. So these calls send a read, and that read waits until the size has
//! been lowered, as it does after another node's truncation.
//!
//! The kernel also uses the cached size as the offset of an append. It would then kill the writer for exceeding
//! `RLIMIT_FSIZE`, and would set the file position to the placeholder. So a file must not have the placeholder while
//! it is open for writing.

use alloc::vec::Vec;

use super::{KernelSize, Output};

/// The placeholder is this value plus the file's last known size. `FIONREAD` uses only the low 32 bits of the cached
/// size, and so still reports that size.
const BASE: u64 = 1 << 61;

impl KernelSize {
    /// Starts to raise the cached size to the placeholder. No other raise and no reply to a call may be under way.
    pub(crate) fn set_placeholder(&mut self, out: &mut Vec<Output>) {
        if self.file.size < BASE && !self.has_placeholder_for_certain() {
            // The reply to a change may take effect either before or after the raise.
            self.is_contested |= self.imposed.take().is_some();
            self.is_falling = false;
            self.raise(BASE + self.file.size, out);
        }
    }

    pub(crate) const fn is_raising(&self) -> bool {
        self.work.raise.is_some()
    }

    /// Returns whether the kernel may have the placeholder.
    pub(crate) const fn has_placeholder(&self) -> bool {
        self.most >= BASE && self.most > self.file.size
    }

    pub(super) const fn has_placeholder_for_certain(&self) -> bool {
        self.least >= BASE && self.least > self.file.size && !self.is_contested
    }

    /// Returns whether the kernel's size may differ from the file's size because of another node.
    pub(crate) const fn may_be_stale(&self) -> bool {
        !self.is_current || self.may_be_too_large() || self.least < self.floor
    }
}
