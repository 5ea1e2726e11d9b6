//! The protocol versions that this build supports, and their negotiation.

use std::fmt;

/// The newest protocol version that this build supports.
pub const PROTOCOL_VERSION: u32 = 1;

/// The oldest protocol version that this build supports.
pub(crate) const PROTOCOL_VERSION_MIN: u32 = 1;

/// The inclusive range of versions that one side supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    pub min: u32,
    pub max: u32,
}

/// The two sides support no common protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoCommonVersion;

impl VersionRange {
    /// The versions that this build supports.
    pub const OURS: Self = Self {
        min: PROTOCOL_VERSION_MIN,
        max: PROTOCOL_VERSION,
    };

    /// Returns the newest version that both sides support.
    ///
    /// # Errors
    /// If there is none.
    pub fn newest_common(self, theirs: Self) -> Result<u32, NoCommonVersion> {
        let newest = self.max.min(theirs.max);
        if newest < self.min || newest < theirs.min {
            return Err(NoCommonVersion);
        }
        Ok(newest)
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "{}", self.min)
        } else {
            write!(f, "{} to {}", self.min, self.max)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_version_that_both_speak_is_used() {
        let common = |a: (u32, u32), b: (u32, u32)| {
            let range = |(min, max)| VersionRange { min, max };
            range(a).newest_common(range(b)).ok()
        };
        assert_eq!(common((1, 3), (2, 5)), Some(3));
        assert_eq!(common((2, 5), (1, 3)), Some(3));
        assert_eq!(common((1, 9), (4, 5)), Some(5));
        assert_eq!(common((1, 2), (3, 4)), None);
        assert_eq!(common((3, 4), (1, 2)), None);
        assert_eq!(common((1, 4), (3, 2)), None, "a range without any version");
    }
}
