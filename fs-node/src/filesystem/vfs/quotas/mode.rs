//! What is done with quotas.

use std::fmt;
use std::str::FromStr;

/// What is done with quotas: gfs2's mount option of that name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QuotaMode {
    /// Nothing, as on gfs2 where nothing else is asked for.
    #[default]
    Off,
    /// Blocks are counted, and nobody is refused any.
    Account,
    /// Blocks are counted and limits kept.
    On,
}

impl QuotaMode {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Off, Self::Account, Self::On];

    /// As the mount option has it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Account => "account",
            Self::On => "on",
        }
    }
}

impl fmt::Display for QuotaMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for QuotaMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|mode| mode.name() == text);
        found.ok_or_else(|| format!("\"{text}\" is none of off, account and on"))
    }
}
