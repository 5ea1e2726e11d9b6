//! Makes a mounted volume larger, or gives it another journal.

use std::time::Duration;

use dlm_locks::Owner;
use fs_core::gfs2::format::{FormatError, JOURNAL_MIB};
use fs_core::gfs2::{Blocks, Progress};
use serde::{Deserialize, Serialize};

use super::device_size::{Obstacle, check_all};
use super::{Node, Sharing};
use crate::error::IoError;
use crate::vfs::GrowthError;

/// An addition to a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Growth {
    /// Space, until the volume has this size. `None` stands for the device's size.
    Space { bytes: Option<u64> },
    /// One journal of this size. `None` stands for the size of this node's journal.
    Journal { mib: Option<u32> },
}

/// A volume after its growth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Grown {
    /// How much of the device the volume took before.
    pub bytes_before: u64,
    /// How much of the device it takes now.
    pub bytes: u64,
    pub journals: usize,
}

impl Node {
    /// Adds space or a journal, while all nodes keep working. The change is durable when this returns.
    ///
    /// # Errors
    /// [`GrowthError`]. The volume stays consistent, and may have gained a part of the space.
    pub fn grow(&self, growth: Growth) -> Result<Grown, GrowthError> {
        let glocks = &self.inner.filesystem.glocks;
        let owner = glocks.task("growth");
        let grown = self.grow_as(owner, growth);
        glocks.end_task(owner);
        grown
    }

    fn grow_as(&self, owner: Owner, growth: Growth) -> Result<Grown, GrowthError> {
        let filesystem = &self.inner.filesystem;
        filesystem.volume.writable().map_err(IoError::from)?;
        filesystem.catch_up(owner)?;
        let bytes = || filesystem.volume.index().end() << filesystem.block_shift();
        let bytes_before = bytes();
        match growth {
            Growth::Space { bytes } => self.add_space(owner, bytes)?,
            Growth::Journal { mib } => self.add_journal(owner, mib)?,
        }
        filesystem.publish_statfs(owner, self.inner.mounted.journal(), Duration::MAX)?;
        let is_changed = bytes() > bytes_before || matches!(growth, Growth::Journal { .. });
        // Nothing can keep a node of an old version from joining between the last check and the commit.
        if is_changed && let Err(Obstacle::Old(node)) = self.check_nodes(0) {
            return Err(GrowthError::Refused(format!(
                "the volume was changed, but {node} joined meanwhile with an earlier version, and may have missed the \
                 change; unmount the volume there"
            )));
        }
        Ok(Grown {
            bytes_before,
            bytes: bytes(),
            journals: filesystem.volume.system().journals.len(),
        })
    }

    fn add_space(&self, owner: Owner, bytes: Option<u64>) -> Result<(), GrowthError> {
        let filesystem = &self.inner.filesystem;
        let (shift, device) = (filesystem.block_shift(), filesystem.volume.length());
        let (end, now) = (
            bytes.map_or(device, |bytes| bytes >> shift),
            filesystem.volume.index().end(),
        );
        let mib = |blocks: u64| blocks >> (20 - shift);
        if end > device {
            return Err(GrowthError::Refused(format!(
                "the device has only {} MiB; enlarge it first",
                mib(device)
            )));
        }
        if end < now {
            return Err(GrowthError::Refused(format!(
                "the volume has {} MiB, and cannot shrink; give a larger size",
                mib(now + (1 << (20 - shift)) - 1)
            )));
        }
        let check = || self.check_nodes(end).map_err(refused);
        while filesystem.add_groups(owner, end, &check)? == Progress::More {}
        Ok(())
    }

    fn add_journal(&self, owner: Owner, mib: Option<u32>) -> Result<(), GrowthError> {
        let filesystem = &self.inner.filesystem;
        let shift = 20 - filesystem.volume.geometry().block_shift();
        let mib = mib.unwrap_or_else(|| filesystem.volume.log().length() >> shift);
        if !JOURNAL_MIB.contains(&mib) {
            let (what, (min, max)) = ("a journal", JOURNAL_MIB.into_inner());
            return Err(FormatError::Size {
                what,
                mib,
                min,
                max,
            }
            .into());
        }
        // Check first: a failing attempt would fill the volume for a while, at the cost of the programs that write to
        // it. The margin is for the journal's indirect blocks and its statfs and quota files.
        let (needed, free) = (mib + mib / 50 + 2, filesystem.statfs(owner)?.free >> shift);
        if free < needed.into() {
            return Err(GrowthError::Refused(format!(
                "another journal needs {needed} MiB, but only {} are free; remove files, or enlarge the device and run \
                 fs-node grow",
                free.max(0)
            )));
        }
        let check = || self.check_nodes(0).map_err(refused);
        check()?;
        filesystem.add_journal(owner, mib, &check)
    }

    fn check_nodes(&self, blocks: u64) -> Result<(), Obstacle> {
        let checking = check_all(&self.inner.lockspace, blocks);
        match self.sharing() {
            Sharing::Cluster => self.inner.runtime().block_on(checking),
            _ => Ok(()),
        }
    }
}

fn refused(obstacle: Obstacle) -> GrowthError {
    GrowthError::Refused(obstacle.to_string())
}
