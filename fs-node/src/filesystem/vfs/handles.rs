//! Finds inodes by their number alone, for file handles. Such a number comes from outside and may name any block.

use dlm_locks::glocks::Holder;
use dlm_locks::{Owner, State};
use fs_core::gfs2::Error;
use fs_core::gfs2::disk::{BlockState, Dinode, DinodeFlags};

use super::Filesystem;
use crate::filesystem::error::IoError;

impl Filesystem {
    /// Returns the inode in block `number`, with its glock in SH, if it has a name and is no system file. The caller
    /// holds no glock, and compares the formal number with the handle's.
    ///
    /// # Errors
    /// [`Error::NotFound`] for any other block, or a volume or lock error.
    pub(crate) fn inode_by_number(
        &self,
        owner: Owner,
        number: u64,
    ) -> Result<(Holder, Dinode), IoError> {
        // A node never gives up the glocks of its own system files, so asking for one would wait for ever.
        if self.is_system_file(number) {
            return Err(Error::NotFound.into());
        }
        // Only the bitmap can tell an inode from a file's data that look like one. Without the inode's glock its answer
        // can go stale, but it spares the cluster a glock for each wrong number.
        self.check_linked(owner, number)?;
        let holder = self.hold(owner, number, State::Sh)?;
        self.check_linked(owner, number)?;
        let dinode = self.certain_inode(number)?;
        match dinode.links == 0 || dinode.flags.contains(DinodeFlags::SYSTEM) {
            true => Err(Error::NotFound.into()),
            false => Ok((holder, dinode)),
        }
    }

    fn check_linked(&self, owner: Owner, number: u64) -> Result<(), IoError> {
        match self.block_state(owner, number)? {
            BlockState::Dinode => Ok(()),
            _ => Err(Error::NotFound.into()),
        }
    }

    fn is_system_file(&self, number: u64) -> bool {
        let system = self.volume.system();
        let common = [
            self.volume.superblock().master.address,
            system.journal_index,
            system.per_node,
            system.inum,
            system.statfs,
            system.group_index,
            system.quota,
        ];
        let mut journals = system.journals.iter();
        common.contains(&number)
            || journals.any(|files| [files.journal, files.statfs, files.quota].contains(&number))
    }
}
