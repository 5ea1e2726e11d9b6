//! How each lockspace fences a dead session before its locks go to others, and which risks remain. Two options mark a
//! lockspace that guards storage. With `fenced`, the end of a lease never counts as fencing. With `replayed`, a dead
//! session's locks stay until another session has replayed its journal.

use glockwork_proto::internal::carriers::keys;
use glockwork_proto::wire;
use serde::Serialize;

/// The metadata key in a cluster status that shows that the server has fence agents.
pub const AGENTS_KEY: &str = keys::AGENTS_KEY;
/// The value of [`AGENTS_KEY`] if the server has agents but no fence command.
pub const AGENTS_ALONE: &str = "alone";

/// The metadata key in a cluster status that lists the servers that are known to have a fence, if there are any.
pub const FENCING_SERVERS_KEY: &str = keys::FENCING_SERVERS_KEY;

/// The length of value blocks in the lockspace of a volume that is fenced by persistent reservations on its disk. It
/// differs from the default only so that the servers refuse the nodes of older releases, which would replay a journal
/// without removing its owner's reservation key from the disk.
pub const RESERVED_VALUE_BYTES: usize = 40;

/// The evidence that a dead session has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Guard {
    Lease,
    Operator,
    FenceCommand,
    FenceAgents,
    Reservations,
}

impl Guard {
    /// Returns what protects the lockspace, and what that does not protect against.
    #[must_use]
    pub const fn words(self) -> [&'static str; 2] {
        match self {
            Self::Lease => ["the lease only", "a paused host, a delayed write"],
            Self::Operator => ["manual confirmation", "a mistaken confirmation"],
            Self::FenceCommand => ["the fence command", "a false report of success"],
            Self::FenceAgents => ["fence agents", "a wrong plug setting"],
            Self::Reservations => ["the disk's reservations", "cleared reservation keys"],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Protection {
    pub lockspace: String,
    pub by: Guard,
    /// Whether the lockspace was opened with `fenced`. If so, every session must open it that way.
    #[serde(skip)]
    pub is_fenced: bool,
}

/// Lists the protection of all open lockspaces. `agents` is the reply's [`AGENTS_KEY`].
#[must_use]
pub fn of(reply: &wire::ClusterStatusReply, agents: Option<&str>) -> Vec<Protection> {
    let lockspaces = reply.state.iter().flat_map(|state| &state.lockspaces);
    let protection = |lockspace: &wire::LockspaceState| {
        let options = lockspace.options.unwrap_or_default();
        let value_bytes = options.locks.unwrap_or_default().value_length as usize;
        let by = match (reply.fence_command, agents) {
            _ if options.replayed && value_bytes == RESERVED_VALUE_BYTES => Guard::Reservations,
            (false, _) if options.fenced => Guard::Operator,
            (true, Some(_)) if options.fenced || options.replayed => Guard::FenceAgents,
            (false, _) | (true, Some(AGENTS_ALONE)) => Guard::Lease,
            (true, _) => Guard::FenceCommand,
        };
        let lockspace = lockspace.name.clone();
        Protection {
            lockspace,
            by,
            is_fenced: options.fenced,
        }
    };
    lockspaces.map(protection).collect()
}

#[cfg(test)]
mod tests {
    use super::Guard::{FenceAgents, FenceCommand, Lease, Operator};
    use super::*;

    #[test]
    fn a_volume_with_reservations_needs_nothing_of_the_servers() {
        let mut lockspace = wire::LockspaceState::default();
        let options = lockspace.options.insert(Default::default());
        options.replayed = true;
        options.locks.insert(Default::default()).value_length = RESERVED_VALUE_BYTES as u32;
        let mut reply = wire::ClusterStatusReply::default();
        reply
            .state
            .insert(Default::default())
            .lockspaces
            .push(lockspace);
        assert_eq!(of(&reply, None)[0].by, Guard::Reservations);
    }

    #[test]
    fn agents_protect_only_lockspaces_that_guard_storage() {
        let lockspaces = [(false, false), (true, false), (false, true)];
        let lockspaces = lockspaces.map(|(fenced, replayed)| wire::LockspaceState {
            options: Some(wire::ClusterOptions {
                fenced,
                replayed,
                locks: None,
            }),
            ..Default::default()
        });
        for (fence_command, agents, expected) in [
            (false, None, [Lease, Operator, Lease]),
            // The fence agents of the server that replied do not count, because the leader cannot fence.
            (false, Some(AGENTS_ALONE), [Lease, Operator, Lease]),
            (true, None, [FenceCommand; 3]),
            (true, Some(AGENTS_ALONE), [Lease, FenceAgents, FenceAgents]),
            (
                true,
                Some("beside"),
                [FenceCommand, FenceAgents, FenceAgents],
            ),
        ] {
            let reply = wire::ClusterStatusReply {
                fence_command,
                state: Some(wire::ClusterSnapshot {
                    lockspaces: lockspaces.to_vec(),
                    ..Default::default()
                }),
                ..Default::default()
            };
            let found: Vec<Guard> = of(&reply, agents).iter().map(|one| one.by).collect();
            assert_eq!(found, expected, "{fence_command} {agents:?}");
        }
    }
}
