//! An access rule of the lock server, which gives permissions to the holders of certificates with matching names.

use dlm_core::cluster::limits::SESSIONS_MAX;
use wildmatch::WildMatch;

/// How many sessions a certificate may have if no rule sets a limit. A whole site may share one certificate, so
/// this is most of the cluster's sessions, but one certificate cannot shut out all others.
pub const SESSIONS_DEFAULT: usize = SESSIONS_MAX / 4 * 3;

/// A pattern for names: `*` matches any text, including dots or nothing, and `?` one character.
/// Matching is case-sensitive.
#[derive(Clone, Debug, PartialEq)]
pub struct Pattern(WildMatch);

impl Pattern {
    /// Creates a pattern. Any text is valid.
    #[must_use]
    pub fn new(pattern: &str) -> Self {
        Self(WildMatch::new(pattern))
    }

    /// Returns whether the whole name matches.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        self.0.matches(name)
    }

    /// Returns the pattern's text.
    #[must_use]
    pub fn text(&self) -> String {
        self.0.pattern()
    }
}

/// The permissions of the certificates that match a name.
#[derive(Clone, Debug, PartialEq)]
pub struct Rule {
    /// Matched against a certificate's common name and its alternative names.
    pub name: Pattern,
    /// Holders may lock in these lockspaces, and in the auxiliary lockspaces of the volumes with these names.
    pub lockspaces: Vec<Pattern>,
    /// Holders may change the cluster: evict sessions, add and remove servers, inject faults.
    pub admin: bool,
    pub grants: Grants,
}

/// The optional permissions of a [`Rule`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Grants {
    /// Holders may inspect these lockspaces, except for their value blocks.
    pub look: Vec<Pattern>,
    /// Holders may send administrative commands to the filesystem nodes of the volumes with these lockspaces.
    pub orders: Vec<Pattern>,
    /// Holders own these session names, in addition to the names in their certificates.
    pub sessions: Vec<Pattern>,
    /// How many sessions each certificate may have in the cluster, instead of [`SESSIONS_DEFAULT`].
    pub sessions_max: Option<usize>,
}

impl Grants {
    pub(super) fn sum<'a>(all: impl Iterator<Item = &'a Self>) -> Self {
        let mut sum = Self::default();
        for one in all {
            sum.look.extend_from_slice(&one.look);
            sum.orders.extend_from_slice(&one.orders);
            sum.sessions.extend_from_slice(&one.sessions);
            sum.sessions_max = sum.sessions_max.max(one.sessions_max);
        }
        sum
    }

    /// Returns the lists, each with its key in the settings file.
    #[must_use]
    pub fn lists(&self) -> [(&'static str, &[Pattern]); 3] {
        [
            ("look", &self.look),
            ("orders", &self.orders),
            ("sessions", &self.sessions),
        ]
    }
}
