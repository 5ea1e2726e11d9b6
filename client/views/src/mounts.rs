//! Lists the mounts of a shared volume from the names of the locks that they hold. Each mount daemon publishes its
//! mount point, and why it has failed or is stalled, by locking resources whose names spell out that text. A name has
//! at most 64 bytes, so a longer text is split into pieces.
//!
//! The daemon's gRPC service cannot report these texts to other hosts, because it listens on loopback by default.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

/// The prefixes of the lock names for the mount point, the failure and the stall. A name is the prefix, the piece's
/// number as one digit, a space, and the piece of text.
pub const ON: &[u8] = b"on ";
pub const FAILED: &[u8] = b"failed ";
pub const STALL: &[u8] = b"stall ";

/// The prefix for a [`Hindrance`], which has one piece.
pub const HINDERED: &[u8] = b"hindered ";

/// The resource that `fs-node freeze` holds. Its value is the time limit in seconds, as four big-endian bytes.
pub const FREEZE_LIMIT: &str = "freeze limit";

/// A condition that keeps programs from using a running mount. The variants are ordered so that a cause comes before
/// its effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Hindrance {
    /// The mount is detached from its mount point, as by `umount -l`.
    Detached,
    Frozen,
    Full,
    /// The mount's oldest pending request is at least this old.
    Waiting {
        seconds: u64,
    },
}

impl Hindrance {
    /// Returns the text that represents the condition in a lock's name.
    #[must_use]
    pub fn word(self) -> String {
        match self {
            Self::Detached => "detached".into(),
            Self::Frozen => "frozen".into(),
            Self::Full => "full".into(),
            Self::Waiting { seconds } => seconds.to_string(),
        }
    }

    fn of_name(name: &[u8]) -> Option<Self> {
        match name.strip_prefix(HINDERED)?.get(2..)? {
            b"detached" => Some(Self::Detached),
            b"full" => Some(Self::Full),
            word => Some(Self::Waiting {
                seconds: str::from_utf8(word).ok()?.parse().ok()?,
            }),
        }
    }
}

impl fmt::Display for Hindrance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Detached => {
                f.write_str("is detached from its mount point, but programs still use it")
            }
            Self::Frozen | Self::Full => write!(f, "is {}", self.word()),
            Self::Waiting { seconds } => write!(f, "has not replied to a request for {seconds} s"),
        }
    }
}

/// A mount of a volume on some host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FoundMount {
    /// The node's name in the cluster.
    pub name: String,
    /// The node's session id. A mount that has failed reports the failure in a new session.
    pub session: u64,
    /// The mount point on the node's host.
    pub directory: String,
    /// Why the mount returns EIO, if it does.
    pub failure: Option<String>,
    /// What its programs wait for, if its disk hangs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hindrance: Option<Hindrance>,
}

/// The names of the resources that each session has locked, by the session's id and name.
pub type Held = BTreeMap<(u64, String), Vec<Vec<u8>>>;

/// Lists the mounts, oldest first.
#[must_use]
pub fn of(held: Held) -> Vec<FoundMount> {
    let is_frozen = held
        .values()
        .flatten()
        .any(|name| name == FREEZE_LIMIT.as_bytes());
    let mounts = held.into_iter().filter_map(|((session, name), mut held)| {
        held.sort();
        let reported = held.iter().filter_map(|name| Hindrance::of_name(name));
        Some(FoundMount {
            name,
            session,
            directory: text(&held, ON)?,
            failure: text(&held, FAILED),
            stall: text(&held, STALL),
            hindrance: reported.chain(is_frozen.then_some(Hindrance::Frozen)).min(),
        })
    });
    mounts.collect()
}

/// Joins the pieces of a text from sorted names.
#[must_use]
pub fn text(names: &[Vec<u8>], prefix: &[u8]) -> Option<String> {
    let pieces = names
        .iter()
        .filter_map(|name| name.strip_prefix(prefix)?.get(2..));
    let mut text = String::from_utf8_lossy(&pieces.collect::<Vec<_>>().concat()).into_owned();
    text.retain(|each| !each.is_control());
    (!text.is_empty()).then_some(text)
}
