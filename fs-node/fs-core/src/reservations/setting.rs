//! The on-disk setting that enables fencing by SCSI or NVMe persistent reservations for a gfs2 volume.
//!
//! The setting is stored in a sector before the superblock. However, `fsck.gfs2` and `gfs2_edit restoremeta` zero that
//! area when they rewrite the superblock, which would disable fencing unnoticed. So a *copy* of the setting is stored
//! in the unused bytes of the system inode `inum`. Those tools preserve that inode, and no node changes or journals it.
//!
//! A copy without the setting is ambiguous. Earlier versions of Glockwork know only the setting's sector, so their
//! `--off` also zeroes that sector and leaves the copy. The *seal*, a second sector before the superblock,
//! distinguishes the two cases:
//!
//! - If the seal is missing too, a gfs2 tool has erased the area. The copy applies, and fencing stays enabled.
//! - If the seal is present, an administrator has used `--off`. The copy is ignored.

use crate::tenure::{OWNER_OFFSET, SECTOR_BYTES};

/// The byte offset of the setting's sector. It lies just before the sector that records the volume's owner.
pub const SETTING_OFFSET: u64 = OWNER_OFFSET - SECTOR_BYTES as u64;
/// The start of that sector, and the content of the copy, if reservations are on.
pub const SETTING_ON: &[u8; 16] = b"Glockwork keys 1";

/// The copy's place in its inode: the end of `di_reserved`.
pub const COPY_AT: usize = 216;

/// The byte offset of the seal's sector.
pub const SEAL_OFFSET: u64 = 32 << 10;
/// The start of the seal's sector.
pub const SEAL: &[u8; 16] = b"Glockwork seal 1";

/// Which of the setting, the copy and the seal are present on a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks {
    pub setting: bool,
    pub copy: bool,
    pub seal: bool,
}

impl Marks {
    /// Returns whether the volume uses reservations. `is_reserved` queries the disk's reservation, which is the only
    /// evidence left if the setting was erased before a copy was made.
    pub fn is_on(self, is_reserved: impl FnOnce() -> bool) -> bool {
        self.setting || !self.seal && (self.copy || is_reserved())
    }

    /// Returns whether all versions of Glockwork read these marks as `on`, and that value would survive the gfs2 tools.
    #[must_use]
    pub const fn are_complete(self, on: bool) -> bool {
        self.setting == on && self.copy == on && (self.seal || !on)
    }
}
