//! A broken invariant of a lock table or of the cluster's state.

use alloc::string::String;
use core::fmt;

/// A property that does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Its name, as listed in the module that checks it.
    pub property: &'static str,
    /// Where and why.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} does not hold: {}", self.property, self.detail)
    }
}

impl core::error::Error for Violation {}

pub(crate) type Checked = Result<(), Violation>;

pub(crate) fn violated(property: &'static str, detail: String) -> Checked {
    Err(Violation { property, detail })
}
