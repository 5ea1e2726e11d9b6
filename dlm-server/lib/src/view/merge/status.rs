//! Merges several lock servers' status replies, and sums their counts of locks and resources. `ours` is the queried
//! server's own reply.
//!
//! The `blocked` list of a cluster's status says what keeps locks from being granted, and in how many slots (shards).
//! Some causes are in the replicated state; others only one server knows.

use std::collections::BTreeMap;

use glockwork_proto::wire;
use glockwork_proto::wire::blocked::By;

use crate::view::blocked::is_a_servers_own;

/// Returns the leader's status if the leader replied, and otherwise `ours`. Adds every server's report on itself, and
/// the `blocked` entries that only that server knows.
#[must_use]
pub fn cluster(
    ours: wire::ClusterStatusReply,
    others: impl IntoIterator<Item = wire::ClusterStatusReply>,
) -> wire::ClusterStatusReply {
    let mut all: Vec<_> = std::iter::once(ours).chain(others).collect();
    // A deposed leader may still consider itself the leader, so choose the one with the latest term.
    let leads = |one: &wire::ClusterStatusReply| one.leader == one.server && one.leader != 0;
    let term = |one: &wire::ClusterStatusReply| one.reports.first().map_or(0, |it| it.term);
    let base = (0..all.len()).filter(|&at| leads(&all[at]));
    let base = base.max_by_key(|&at| term(&all[at])).unwrap_or(0);
    let mut merged = all.swap_remove(base);
    let mut slots: BTreeMap<(i32, u64, u64, String), usize> = BTreeMap::new();
    for (at, one) in merged.blocked.iter().enumerate() {
        slots.insert(identity(one), at);
    }
    for other in all {
        merged.reports.extend(other.reports);
        let own = other.blocked.into_iter().filter(|one| {
            let by = By::try_from(one.by);
            by.is_ok_and(is_a_servers_own)
        });
        for one in own {
            if let Some(&at) = slots.get(&identity(&one)) {
                merged.blocked[at].slots += one.slots;
            } else {
                slots.insert(identity(&one), merged.blocked.len());
                merged.blocked.push(one);
            }
        }
    }
    merged.reports.sort_by_key(|report| report.server);
    merged
}

/// Returns a key that is equal for entries about the same blocking condition.
fn identity(one: &wire::Blocked) -> (i32, u64, u64, String) {
    (one.by, one.server, one.session, one.lockspace.clone())
}

/// Adds the other servers' counts to `ours`. The list of sessions and all other fields come from `ours`.
#[must_use]
pub fn status(
    mut ours: wire::StatusReply,
    others: impl IntoIterator<Item = wire::StatusReply>,
) -> wire::StatusReply {
    for other in others {
        ours.resources += other.resources;
        ours.locks += other.locks;
        ours.waiting += other.waiting;
        let theirs = other.sessions.iter().map(|one| (one.session, one));
        let theirs: BTreeMap<u64, _> = theirs.collect();
        for session in &mut ours.sessions {
            if let Some(other) = theirs.get(&session.session) {
                session.locks += other.locks;
                session.waiting += other.waiting;
                session.operations += other.operations;
                session.streams += other.streams;
            }
        }
    }
    ours
}

/// Adds the other servers' counts for each lockspace to `ours`.
#[must_use]
pub fn lockspaces(
    mut ours: wire::LockspacesReply,
    others: impl IntoIterator<Item = wire::LockspacesReply>,
) -> wire::LockspacesReply {
    for other in others {
        let theirs = other.lockspaces.iter().map(|one| (one.id, one));
        let theirs: BTreeMap<u32, _> = theirs.collect();
        for lockspace in &mut ours.lockspaces {
            if let Some(other) = theirs.get(&lockspace.id) {
                lockspace.resources += other.resources;
                lockspace.locks += other.locks;
                lockspace.waiting += other.waiting;
                lockspace.orphans += other.orphans;
            }
        }
    }
    ours
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(server: u64, leader: u64, term: u64) -> wire::ClusterStatusReply {
        let report = wire::ServerReport {
            server,
            term,
            ..wire::ServerReport::default()
        };
        wire::ClusterStatusReply {
            leader,
            server,
            reports: vec![report],
            ..wire::ClusterStatusReply::default()
        }
    }

    #[test]
    fn the_status_comes_from_the_newest_leader_or_else_the_queried_server() {
        let merged = cluster(reply(2, 1, 5), [reply(3, 3, 6), reply(1, 1, 5)]);
        assert_eq!(merged.server, 3);
        let servers: Vec<_> = merged.reports.iter().map(|one| one.server).collect();
        assert_eq!(servers, [1, 2, 3]);
        assert_eq!(cluster(reply(2, 1, 5), [reply(3, 1, 5)]).server, 2);
        assert_eq!(cluster(reply(2, 0, 5), [reply(3, 0, 6)]).server, 2);
    }

    #[test]
    fn local_blockers_are_summed_and_the_others_come_from_the_leader() {
        let blocked = |by: By, session, slots| wire::Blocked {
            by: by.into(),
            session,
            slots,
            ..wire::Blocked::default()
        };
        let mut leader = reply(1, 1, 5);
        leader.blocked = vec![blocked(By::Fence, 7, 0), blocked(By::Reassert, 8, 3)];
        let mut other = reply(2, 1, 5);
        other.blocked = vec![
            blocked(By::Fence, 9, 0),
            blocked(By::Reassert, 8, 4),
            blocked(By::Reassert, 9, 1),
        ];
        let merged = cluster(other, [leader]);
        let expected = [
            blocked(By::Fence, 7, 0),
            blocked(By::Reassert, 8, 7),
            blocked(By::Reassert, 9, 1),
        ];
        assert_eq!(merged.blocked, expected);
    }

    #[test]
    fn counts_are_summed_for_the_sessions_that_the_queried_server_knows() {
        let session = |session, locks| wire::SessionStatus {
            session,
            locks,
            operations: 10 * locks,
            streams: 1,
            ..wire::SessionStatus::default()
        };
        let one = wire::StatusReply {
            sessions: vec![session(1, 2), session(2, 3)],
            locks: 5,
            version: "1".into(),
            ..wire::StatusReply::default()
        };
        let other = wire::StatusReply {
            sessions: vec![session(2, 4), session(3, 1)],
            locks: 5,
            version: "2".into(),
            ..wire::StatusReply::default()
        };
        let sum = status(one, [other]);
        assert_eq!((sum.locks, &*sum.version), (10, "1"));
        let sessions: Vec<_> = sum
            .sessions
            .iter()
            .map(|one| (one.session, one.locks))
            .collect();
        assert_eq!(sessions, [(1, 2), (2, 7)]);
        assert_eq!(
            (sum.sessions[1].operations, sum.sessions[1].streams),
            (70, 2)
        );
    }

    #[test]
    fn lockspace_counts_are_summed_by_id() {
        let lockspace = |id, orphans| wire::Lockspace {
            id,
            orphans,
            locks: 2 * orphans,
            ..wire::Lockspace::default()
        };
        let reply = |lockspaces| wire::LockspacesReply {
            lockspaces,
            ..wire::LockspacesReply::default()
        };
        let ours = reply(vec![lockspace(1, 1), lockspace(2, 2)]);
        let others = [reply(vec![lockspace(2, 5)]), reply(vec![lockspace(1, 1)])];
        let sum = lockspaces(ours, others);
        assert_eq!(sum.lockspaces, [lockspace(1, 2), lockspace(2, 7)]);
    }
}
