//! Deliberate bugs that the model checker must find.

use std::fmt;
use std::str::FromStr;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Sabotage {
    /// Pages stay pinned while their locks are dropped and taken again.
    PinsKept,
    /// A resident page of the buffer is pinned without a hold on its lock.
    PinsUnheld,
    /// A task requests a stronger state for a lock while it still holds the weaker one.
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
