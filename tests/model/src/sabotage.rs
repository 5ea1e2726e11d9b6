//! Deliberate bugs for the model of direct-I/O locking. Tests inject each one to show that the model checker finds it.

use std::fmt;
use std::str::FromStr;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Sabotage {
    /// Pages stay pinned while their locks are dropped and taken again.
    PinsKept,
    /// A direct I/O pins a cached page of its buffer without holding the lock of that page's file.
    PinsUnheld,
    /// A task requests a lock in a stronger mode while it still holds it in a weaker one.
    Converts,
    /// A task waits for the resource group's lock inside the transaction.
    TransactionWaits,
    /// A node releases a lock but keeps its page cached.
    PagesKept,
}

impl Sabotage {
    /// All sabotages.
    pub const ALL: [Self; 5] = [
        Self::PinsKept,
        Self::PinsUnheld,
        Self::Converts,
        Self::TransactionWaits,
        Self::PagesKept,
    ];

    /// Returns the name used on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::PinsKept => "pins-kept",
            Self::PinsUnheld => "pins-unheld",
            Self::Converts => "converts",
            Self::TransactionWaits => "transaction-waits",
            Self::PagesKept => "pages-kept",
        }
    }
}

impl fmt::Display for Sabotage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Sabotage {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut all = Self::ALL.into_iter();
        all.find(|one| one.name() == text).ok_or(())
    }
}
