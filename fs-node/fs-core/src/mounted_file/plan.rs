//! Applies a FUSE write or write-back to the file on the volume, and finds the ranges in which the kernel's cached
//! pages differ from the volume afterwards.
//!
//! Each such range gets a [`Patch`], which has both the stale and the correct bytes. The file's state machine
//! invalidates the affected pages. If the kernel writes such a page back first, the patch corrects the data of that
//! write-back.

use alloc::vec::Vec;
use core::ops::Range;

use crate::kernel_cache::Patch;

/// The file on the volume. The node keeps the file's glock while a plan is applied.
pub trait Contents {
    type Error;
    /// The error for the rest of an append, if another node has changed the file's end since the previous part.
    const TORN: Self::Error;

    fn size(&mut self) -> Result<u64, Self::Error>;
    /// Reads the part of `bytes` that lies before EOF.
    fn read(&mut self, bytes: Range<u64>) -> Result<Vec<u8>, Self::Error>;
    /// Writes at `offset`, or at EOF if that is `None`. Returns the range that was written.
    fn write(&mut self, offset: Option<u64>, data: &[u8]) -> Result<Range<u64>, Self::Error>;
}

/// How to apply one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The offset at which the kernel has placed the data.
    pub(super) offset: u64,
    /// Whether a cached page may lack the written data.
    pub(super) may_be_missed: bool,
    pub(super) may_be_append: bool,
    pub(super) action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Overwrite,
    Append {
        /// Whether the kernel has cached the data at `offset`. That copy is misplaced if another node has changed the
        /// file's size.
        is_cached: bool,
        /// The size that the file must have, because the previous part of the same `write(2)` ended there.
        follows: Option<u64>,
    },
    /// The kernel has zeroed its cached page from the end of the data up to `zeroed_to`, but another node may have
    /// appended there.
    WriteBack {
        zeroed_to: u64,
    },
}

impl Plan {
    /// Returns whether the write begins at a stale cached size, before the file's real EOF. If it has `RWF_APPEND`,
    /// applying this plan would overwrite another node's data.
    #[must_use]
    pub const fn may_be_append(self) -> bool {
        self.may_be_append
    }

    /// Writes `data`, and returns the range that was written. The entries added to `patches` are valid even after an
    /// error.
    pub fn apply<C: Contents>(
        self,
        data: &[u8],
        file: &mut C,
        patches: &mut Vec<Patch>,
    ) -> Result<Range<u64>, C::Error> {
        let (offset, end) = (self.offset, self.offset + data.len() as u64);
        let mut old = Vec::new();
        let landed = match self.action {
            Action::Overwrite => {
                if self.may_be_missed {
                    old = file.read(offset..end)?;
                }
                file.write(Some(offset), data)?
            }
            Action::Append { is_cached, follows } => {
                if follows.is_some() && follows != Some(file.size()?) {
                    patches.push(Patch::dropping(offset..end));
                    return Err(C::TORN);
                }
                let landed = file.write(None, data)?;
                if is_cached && landed.start != offset {
                    patches.push(Patch::new(offset, data.to_vec(), file.read(offset..end)?));
                }
                landed
            }
            Action::WriteBack { zeroed_to } => {
                file.write(Some(offset), data)?;
                if end < zeroed_to {
                    let appended = Some(file.read(end..zeroed_to)?).filter(|it| !it.is_empty());
                    patches.extend(appended.map(|it| Patch::new(end, Vec::new(), it)));
                }
                offset..end
            }
        };
        if self.may_be_missed || landed.start != offset {
            let count = (landed.end - landed.start) as usize;
            old.truncate(count);
            patches.push(Patch::new(landed.start, old, data[..count].to_vec()));
        }
        Ok(landed)
    }
}
