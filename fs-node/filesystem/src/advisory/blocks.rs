//! The cluster locks that stand for one owner's advisory locks in one file.

use std::collections::BTreeMap;

use dlm_locks::Guard;
use fs_core::ranges::{Access, Block};

#[derive(Default)]
pub(super) struct Blocks {
    /// The block locks that the owner's ranges need.
    pub(super) cover: BTreeMap<Block, Access>,
    /// The block locks that are held. During a change, this includes provisional locks. Under a delegation, some are
    /// missing.
    pub(super) guards: BTreeMap<Block, Guard>,
}
