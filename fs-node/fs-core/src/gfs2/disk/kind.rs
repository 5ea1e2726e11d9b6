//! The types of gfs2's on-disk metadata blocks.

use core::fmt;

/// The type of a metadata block: `GFS2_METATYPE_*`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum BlockKind {
    Superblock = 1,
    /// A resource group's first block.
    Group = 2,
    /// Another block of a resource group's bitmap.
    Bitmap = 3,
    /// An inode.
    Dinode = 4,
    /// Pointers to other blocks.
    Indirect = 5,
    /// Entries of a directory.
    Leaf = 6,
    /// A block of a directory's hash table. Its pointers follow the metadata header.
    Journaled = 7,
    /// The journal header that ends a flush.
    LogHeader = 8,
    /// A list of the journal blocks that follow.
    LogDescriptor = 9,
    /// Extended attributes.
    Attributes = 10,
    /// The value of an extended attribute.
    AttributeData = 11,
    /// The continuation of a journal's list of revoked blocks.
    LogContinued = 12,
    /// A node's quota changes.
    QuotaChange = 14,
}

impl BlockKind {
    /// All kinds, in numeric order.
    pub const ALL: [Self; 13] = [
        Self::Superblock,
        Self::Group,
        Self::Bitmap,
        Self::Dinode,
        Self::Indirect,
        Self::Leaf,
        Self::Journaled,
        Self::LogHeader,
        Self::LogDescriptor,
        Self::Attributes,
        Self::AttributeData,
        Self::LogContinued,
        Self::QuotaChange,
    ];

    /// Decodes `mh_type`.
    #[must_use]
    pub fn of_number(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|&kind| kind as u32 == number)
    }

    /// Returns the value for `mh_format`: `GFS2_FORMAT_*`.
    #[must_use]
    pub const fn format(self) -> u32 {
        match self {
            Self::Superblock => 100,
            Self::Group => 200,
            Self::Bitmap => 300,
            Self::Dinode => 400,
            Self::Indirect => 500,
            Self::Leaf => 600,
            Self::Journaled => 700,
            Self::LogHeader => 800,
            Self::LogDescriptor => 900,
            Self::LogContinued => 1000,
            Self::QuotaChange => 1400,
            Self::Attributes => 1600,
            Self::AttributeData => 1700,
        }
    }

    /// Returns a name with its article, for messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Superblock => "a superblock",
            Self::Group => "a resource group",
            Self::Bitmap => "a bitmap",
            Self::Dinode => "an inode",
            Self::Indirect => "an indirect block",
            Self::Leaf => "a directory's leaf",
            Self::Journaled => "a directory's hash table",
            Self::LogHeader => "a log header",
            Self::LogDescriptor => "a log descriptor",
            Self::Attributes => "a block of extended attributes",
            Self::AttributeData => "an extended attribute's value",
            Self::LogContinued => "a list of revoked blocks",
            Self::QuotaChange => "a block of quota changes",
        }
    }
}

impl fmt::Display for BlockKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
