//! The `mkfs` options for a new gfs2 volume, and their validation.

use alloc::string::String;
use core::fmt;
use core::ops::RangeInclusive;

use crate::gfs2::disk::{FORMAT_MAX, FORMAT_MIN, Geometry, Time};
use crate::gfs2::limits::JOURNALS_MAX;

/// Valid journal sizes. The minimum is the smallest that a kernel mounts.
pub const JOURNAL_MIB: RangeInclusive<u32> = 8..=1024;

/// Valid target sizes for resource groups.
pub const GROUP_MIB: RangeInclusive<u32> = 32..=2048;

/// Valid sizes for a node's quota change file.
pub const QUOTA_CHANGE_MIB: RangeInclusive<u32> = 1..=64;

/// The maximum lengths of the two parts of a lock table, gfs2's term for a volume's name: `CLUSTER:FILESYSTEM`.
const CLUSTER_BYTES_MAX: usize = 32;
const FILESYSTEM_BYTES_MAX: usize = 30;

/// The options for a new volume. [`Options::new`] has the defaults of `mkfs.gfs2`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The block size.
    pub geometry: Geometry,
    /// How many of the device's blocks the volume may use.
    pub blocks: u64,
    /// `sb_fs_format`.
    pub format: u32,
    /// `lock_nolock` or `lock_dlm`.
    pub lock_protocol: String,
    /// `CLUSTER:FILESYSTEM`. May be empty with `lock_nolock`.
    pub lock_table: String,
    /// Must be unique to the volume.
    pub uuid: [u8; 16],
    /// The number of journals, and thus of nodes that can mount the volume at once.
    pub journals: u32,
    /// The size of each journal, or `None` to derive it from the volume's size.
    pub journal_mib: Option<u32>,
    /// The size of each node's file of quota changes.
    pub quota_change_mib: u32,
    /// The approximate size of a resource group.
    pub group_mib: u32,
    /// The alignment of resource groups.
    pub stripe: Option<Stripe>,
    /// Whether files journal their data by default.
    pub journaled_data: bool,
    /// The creation time.
    pub now: Time,
}

/// The layout of a striped device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stripe {
    /// The number of consecutive blocks on one member device.
    pub unit: u32,
    /// The number of blocks in a full stripe: a multiple of `unit`.
    pub width: u32,
}

/// Why a volume cannot be created with the given options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormatError {
    /// A size is out of range.
    Size {
        what: &'static str,
        mib: u32,
        min: u32,
        max: u32,
    },
    /// No journals, or more than 1024.
    Journals(u32),
    /// The journals would take more than half of the volume.
    TooSmall {
        /// The number of journals requested.
        journals: u32,
        /// The smallest volume size at which they fit.
        mib: u64,
    },
    /// There is no room for the system files.
    Full,
    /// The format is not supported.
    Format(u32),
    /// The lock protocol is unknown.
    Protocol,
    /// The lock table's name is invalid.
    LockTable(LockTableFlaw),
    /// More than a million resource groups.
    Groups,
    /// The stripe is invalid, or wider than a resource group.
    Stripe,
}

/// Why a lock table's name is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockTableFlaw {
    /// The name is empty, but the lock protocol needs one.
    Missing,
    /// It contains a character other than letters, digits, `-`, `_` and `:`.
    Character(char),
    /// It does not consist of two non-empty parts separated by one colon.
    Parts,
    /// A part is too long.
    Length,
}

impl Options {
    /// Returns the options for a single-node volume of `blocks` blocks, created at `now`, with an all-zero UUID.
    #[must_use]
    pub fn new(geometry: Geometry, blocks: u64, now: Time) -> Self {
        Self {
            geometry,
            blocks,
            format: FORMAT_MAX,
            lock_protocol: "lock_nolock".into(),
            lock_table: String::new(),
            uuid: [0; 16],
            journals: 1,
            journal_mib: None,
            quota_change_mib: *QUOTA_CHANGE_MIB.start(),
            group_mib: 256,
            stripe: None,
            journaled_data: false,
            now,
        }
    }

    /// Runs the checks that need no layout, and returns the size of each journal in MiB.
    pub(super) fn check(&self) -> Result<u32, FormatError> {
        if !(FORMAT_MIN..=FORMAT_MAX).contains(&self.format) {
            return Err(FormatError::Format(self.format));
        }
        if !(1..=JOURNALS_MAX).contains(&self.journals) {
            return Err(FormatError::Journals(self.journals));
        }
        check_size("a resource group", self.group_mib, &GROUP_MIB)?;
        let quota_change = self.quota_change_mib;
        check_size("a file of quota changes", quota_change, &QUOTA_CHANGE_MIB)?;
        let width_max = GROUP_MIB.end() << (20 - self.geometry.block_shift());
        if let Some(Stripe { unit, width }) = self.stripe
            && (unit == 0 || width == 0 || width % unit != 0 || width > width_max)
        {
            return Err(FormatError::Stripe);
        }
        self.check_locks()?;
        self.journal_size()
    }

    fn journal_size(&self) -> Result<u32, FormatError> {
        let mib = match self.journal_mib {
            Some(mib) => mib,
            None => self.usual_journal_mib(),
        };
        check_size("a journal", mib, &JOURNAL_MIB)?;
        let wanted = u64::from(self.journals) * u64::from(mib) * 2;
        let blocks = wanted << (20 - self.geometry.block_shift());
        match blocks > self.blocks {
            true => Err(FormatError::TooSmall {
                journals: self.journals,
                mib: wanted,
            }),
            false => Ok(mib),
        }
    }

    /// Picks the default journal size from the volume's blocks per journal. The thresholds assume 4096-byte blocks,
    /// whatever the real size.
    fn usual_journal_mib(&self) -> u32 {
        let kiblocks = (self.blocks / u64::from(self.journals)) >> 10;
        let blocks: u32 = match kiblocks {
            0..128 => 2048,
            128..512 => 4096,
            512..2048 => 8192,
            2048..4096 => 16384,
            4096..262_144 => 32768,
            262_144..2_621_440 => 131_072,
            _ => 262_144,
        };
        let mib = blocks >> (20 - self.geometry.block_shift());
        mib.max(*JOURNAL_MIB.start())
    }

    fn check_locks(&self) -> Result<(), FormatError> {
        match (self.lock_protocol.as_str(), self.lock_table.as_str()) {
            ("lock_nolock", "") => Ok(()),
            ("lock_dlm", "") => Err(FormatError::LockTable(LockTableFlaw::Missing)),
            ("lock_nolock" | "lock_dlm", table) => {
                check_table(table).map_err(FormatError::LockTable)
            }
            _ => Err(FormatError::Protocol),
        }
    }
}

fn check_size(
    what: &'static str,
    mib: u32,
    possible: &RangeInclusive<u32>,
) -> Result<(), FormatError> {
    let (&min, &max) = (possible.start(), possible.end());
    match possible.contains(&mib) {
        true => Ok(()),
        false => Err(FormatError::Size {
            what,
            mib,
            min,
            max,
        }),
    }
}

fn check_table(table: &str) -> Result<(), LockTableFlaw> {
    let is_known = |letter: char| letter.is_ascii_alphanumeric() || "-_:".contains(letter);
    if let Some(letter) = table.chars().find(|&letter| !is_known(letter)) {
        return Err(LockTableFlaw::Character(letter));
    }
    let parts = table.split_once(':').ok_or(LockTableFlaw::Parts)?;
    let (cluster, filesystem) = parts;
    if cluster.is_empty() || filesystem.is_empty() || filesystem.contains(':') {
        return Err(LockTableFlaw::Parts);
    }
    match cluster.len() > CLUSTER_BYTES_MAX || filesystem.len() > FILESYSTEM_BYTES_MAX {
        true => Err(LockTableFlaw::Length),
        false => Ok(()),
    }
}

impl fmt::Display for FormatError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Size {
                what,
                mib,
                min,
                max,
            } => write!(f, "{what} must have {min} to {max} MiB, not {mib}"),
            Self::Journals(count) => {
                write!(f, "a volume must have 1 to {JOURNALS_MAX} journals, not {count}")
            }
            Self::TooSmall { journals, mib } => write!(
                f,
                "{journals} journals of that size need a volume of {mib} MiB or more; give it fewer or smaller ones"
            ),
            Self::Full => f.write_str("there is no room for the system files; make the volume larger"),
            Self::Format(format) => write!(
                f,
                "there is no format {format}; use {FORMAT_MIN} or {FORMAT_MAX}"
            ),
            Self::Protocol => f.write_str("the lock protocol must be lock_dlm or lock_nolock"),
            Self::LockTable(flaw) => write!(f, "the lock table {flaw}"),
            Self::Groups => f.write_str(
                "the volume would have more than a million resource groups; make them larger",
            ),
            Self::Stripe => f.write_str(
                "the stripe unit and width must be whole blocks, and the width must be a multiple of the unit and \
                 fit into a resource group",
            ),
        }
    }
}

impl fmt::Display for LockTableFlaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("is required with lock_dlm, as CLUSTER:FILESYSTEM"),
            Self::Character(letter) => write!(
                f,
                "may have only letters, digits, - and _ on both sides of the colon, not {letter:?}"
            ),
            Self::Parts => {
                f.write_str("must be CLUSTER:FILESYSTEM, with one colon between two names")
            }
            Self::Length => write!(
                f,
                "may have at most {CLUSTER_BYTES_MAX} bytes before the colon and {FILESYSTEM_BYTES_MAX} after it"
            ),
        }
    }
}

impl core::error::Error for FormatError {}
