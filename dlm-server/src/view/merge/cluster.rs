//! Merges several lock servers' status replies. A reply's `blocked` list says what keeps locks from being granted, and
//! in how many slots (shards). Some causes are in the replicated state; others only one server knows.

use std::collections::BTreeMap;

use glockwork_proto::wire;
use glockwork_proto::wire::blocked::By;

use crate::view::blocked::is_a_servers_own;

/// Returns the leader's status if the leader answered, and otherwise `ours`. Adds every server's report on itself, and
/// the `blocked` entries that only that server knows.
#[must_use]
pub fn cluster(
    ours: wire::ClusterStatusReply,
    others: impl IntoIterator<Item = wire::ClusterStatusReply>,
) -> wire::ClusterStatusReply {
    let mut all: Vec<_> = std::iter::once(ours).chain(others).collect();
    // An older server sends its leases only in the reply, and not in its report.
    for one in &mut all {
        for report in &mut one.reports {
            report.session_lease_us = one.session_lease_us;
            report.server_lease_us = one.server_lease_us;
        }
    }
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
}
