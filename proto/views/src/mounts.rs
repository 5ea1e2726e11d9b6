//! Lists the mounts of a shared volume from the names of the locks that they hold. Each mount daemon publishes its
//! mount point, and why it has failed or is stalled, by locking resources whose names spell out that text. A name has
//! at most 64 bytes, so a longer text is split into pieces.
//!
//! The daemon's gRPC service cannot report these texts to other machines, because it listens on loopback by default.

use std::collections::BTreeMap;

use serde::Serialize;

/// The prefixes of the lock names for the mount point, the failure and the stall. A name is the prefix, the piece's
/// number as one digit, a space, and the piece of text.
pub const ON: &[u8] = b"on ";
pub const FAILED: &[u8] = b"failed ";
pub const STALL: &[u8] = b"stall ";

/// A mount of a volume on some machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FoundMount {
    /// The node's name in the cluster.
    pub name: String,
    /// The node's session id. A mount that has failed reports that in a new session.
    pub session: u64,
    /// The mount point on the node's machine.
    pub directory: String,
    /// Why the mount answers EIO, if it does.
    pub failure: Option<String>,
    /// What its programs wait for, if its disk hangs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall: Option<String>,
}

/// The names of the resources that each session has locked, by the session's id and name.
pub type Held = BTreeMap<(u64, String), Vec<Vec<u8>>>;

/// Lists the mounts, oldest first.
#[must_use]
pub fn of(held: Held) -> Vec<FoundMount> {
    let mounts = held.into_iter().filter_map(|((session, name), mut held)| {
        held.sort();
        Some(FoundMount {
            name,
            session,
            directory: text(&held, ON)?,
            failure: text(&held, FAILED),
            stall: text(&held, STALL),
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
