//! A session's glocks (cluster locks that a node caches, as in gfs2), as it reports them for a dump like gfs2's debugfs
//! file. This crate does not import `glock-core`, so states appear as lock modes and flags as raw bits.

use dlm_core::{LockspaceId, Mode, Owner, ResourceName, SessionId};

use crate::caches::Cache;
use crate::holders::QueryId;
use crate::limits::{GLOCKS_PER_PAGE_MAX, OBJECT_BYTES_MAX};
use crate::name::Name;

/// A server's query for a session's glocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GlocksQuery {
    /// Echoed in the report.
    pub query: QueryId,
    pub lockspace: LockspaceId,
    /// Restricts the report to glocks whose names sort after this one.
    pub after: Option<ResourceName>,
    /// Requests the cache statistics of all lockspaces instead of glocks.
    pub caches: bool,
}

/// A page of a session's glocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GlocksReport {
    /// The query that this report replies to.
    pub query: QueryId,
    /// Sorted by name.
    pub glocks: Vec<Glock>,
    /// Whether more glocks follow this page.
    pub more: bool,
    /// The cache statistics, if requested.
    pub caches: Vec<Cache>,
}

/// A glock on its node. Each state is given as the corresponding lock mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Glock {
    /// Its name in the lockspace.
    pub name: ResourceName,
    /// The cached state.
    pub state: Mode,
    /// The target of the transition in progress, or the cached state if there is none.
    pub target: Mode,
    /// The target of the pending demotion, if any.
    pub demanded: Option<Mode>,
    /// How long the demotion has been pending, in microseconds.
    pub demanded_us: u64,
    /// The glock's activity flags, defined in `lock.proto`.
    pub flags: u32,
    /// The reference count: the holders plus the lock itself.
    pub references: u32,
    /// The minimum hold time, in milliseconds.
    pub hold_ms: u32,
    /// Granted holders first, then waiters in queue order.
    pub holders: Vec<GlockHolder>,
    /// How many holders did not fit into the page.
    pub holders_left_out: u32,
    /// The dump's description of the object that the glock protects, such as an inode.
    pub object: Option<ObjectLines>,
}

/// A holder of a glock, or a waiter for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GlockHolder {
    /// The state it has or needs.
    pub state: Mode,
    /// The request's flags, with gfs2's bit values.
    pub flags: u32,
    /// False if it is still waiting.
    pub granted: bool,
    /// Its task.
    pub owner: Owner,
    pub task: Option<Name>,
    /// How long it has held or waited, in microseconds.
    pub age_us: u64,
}

/// The glocks of one session in one lockspace, or some of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GlocksPage {
    pub lockspace: String,
    pub session: SessionId,
    pub session_name: String,
    /// Sorted by name.
    pub glocks: Vec<Glock>,
    /// Whether the session failed to reply, so that its remaining glocks are unknown.
    pub silent: bool,
}

/// An object's description in a dump: lines of at most [`OBJECT_BYTES_MAX`] bytes in total, without control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectLines(String);

impl ObjectLines {
    /// Sanitizes any text: replaces control characters other than newlines with `?`, and truncates it to the limit.
    /// Returns `None` if the result is empty.
    #[must_use]
    pub fn lossy(text: &str) -> Option<Self> {
        let mut lines = String::new();
        for each in text.trim_end().chars() {
            let each = match each {
                '\n' => each,
                _ if each.is_control() => '?',
                _ => each,
            };
            if lines.len() + each.len_utf8() > OBJECT_BYTES_MAX {
                break;
            }
            lines.push(each);
        }
        (!lines.is_empty()).then_some(Self(lines))
    }

    /// Returns the text, without a trailing newline.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Glock {
    /// Returns how many entries the glock counts as in a page.
    #[must_use]
    pub fn entries(&self) -> usize {
        1 + self.holders.len()
    }

    /// Drops the holders that would not fit into one page.
    #[must_use]
    pub fn cut(mut self) -> Self {
        let left = self.holders.len().saturating_sub(GLOCKS_PER_PAGE_MAX - 1);
        self.holders.truncate(GLOCKS_PER_PAGE_MAX - 1);
        self.holders_left_out = u32::try_from(left).unwrap_or(u32::MAX);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_lines_are_sanitized_and_truncated() {
        let said = |text: &str| ObjectLines::lossy(text).map(|lines| lines.0);
        assert_eq!(said("I: n:1\n  L: x\n"), Some("I: n:1\n  L: x".into()));
        assert_eq!(said("a\u{1b}[2J\r"), Some("a?[2J".into()));
        assert_eq!(said(""), None);
        let long = said(&"é".repeat(200)).unwrap();
        assert_eq!(long.len(), OBJECT_BYTES_MAX);
        assert_eq!(ObjectLines::lossy(&long).unwrap().as_str(), long);
    }
}
