//! Counts one server's locks and resources, for the status and the list of lockspaces. The counts are summed over the
//! *slots* (shards of the lock table) that it serves, in short steps, because each step blocks its event loop.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::cluster::ClusterState;
use dlm_core::{LockspaceId, SessionId, SlotId, Tick};
use glockwork_proto::coverage::Coverage;
use glockwork_proto::listing::LockspaceListing;
use glockwork_proto::{render, wire};

use super::scan::Scan;
use crate::machine::ServerMachine;

/// How many locks a session has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionCounts {
    /// All locks, held or requested.
    pub locks: usize,
    /// Converting or waiting locks.
    pub waiting: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LockspaceCounts {
    /// Resources with a lock on them.
    pub resources: usize,
    /// Locks, held or waited for.
    pub locks: usize,
    /// Converting or waiting locks.
    pub waiting: usize,
    /// Locks whose owner has ended.
    pub orphans: usize,
}

/// Counts summed over slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Only sessions that have a lock.
    pub sessions: BTreeMap<SessionId, SessionCounts>,
    /// Only lockspaces that have a lock.
    pub lockspaces: BTreeMap<LockspaceId, LockspaceCounts>,
    /// Resources with a lock on them.
    pub resources: usize,
    /// Locks, held or waited for.
    pub locks: usize,
    /// Converting or waiting locks.
    pub waiting: usize,
    /// The slots that were counted.
    pub slots: BTreeSet<SlotId>,
}

impl Counts {
    /// Counts one step of a scan, and returns true if it was the last.
    pub(crate) fn step(&mut self, machine: &ServerMachine, scan: &mut Scan) -> bool {
        scan.step(machine, false, |table, places| {
            for resource in table.resources_at(places.clone()) {
                self.resources += 1;
                self.lockspaces
                    .entry(resource.lockspace)
                    .or_default()
                    .resources += 1;
            }
            for lock in table.locks_at(places) {
                let waiting = usize::from(lock.waits_since.is_some());
                self.locks += 1;
                self.waiting += waiting;
                let session = self.sessions.entry(lock.session).or_default();
                session.locks += 1;
                session.waiting += waiting;
                let lockspace = self.lockspaces.entry(lock.lockspace).or_default();
                lockspace.locks += 1;
                lockspace.waiting += waiting;
                lockspace.orphans += usize::from(lock.orphan);
            }
        });
        if scan.is_done() {
            self.slots.clone_from(&scan.slots);
            self.add_trylocks(machine);
        }
        scan.is_done()
    }

    /// Counts the delayed trylocks as waiting locks.
    fn add_trylocks(&mut self, machine: &ServerMachine) {
        for trylock in machine.delayed_trylocks() {
            let session = self.sessions.entry(trylock.session).or_default();
            let lockspace = self.lockspaces.entry(trylock.lockspace).or_default();
            for (locks, waiting) in [
                (&mut self.locks, &mut self.waiting),
                (&mut session.locks, &mut session.waiting),
                (&mut lockspace.locks, &mut lockspace.waiting),
            ] {
                *locks += usize::from(!trylock.is_conversion);
                *waiting += 1;
            }
        }
    }
}

/// Builds this server's reply to a peer's status query.
#[must_use]
pub fn status(machine: &ServerMachine, now: Tick, counts: &Counts) -> wire::StatusReply {
    let state = machine.state();
    let sessions = state.sessions().iter().map(|(&id, session)| {
        let known = counts.sessions.get(&id).copied().unwrap_or_default();
        let link = machine.link(id);
        wire::SessionStatus {
            session: id.0,
            name: session.name.as_str().into(),
            locks: known.locks as u64,
            waiting: known.waiting as u64,
            operations: link.taken,
            dead: !session.is_live(),
            streams: link.connected.into(),
        }
    });
    let lockspaces = state.lockspaces().values();
    wire::StatusReply {
        version: env!("CARGO_PKG_VERSION").into(),
        uptime_us: now.since(machine.started()),
        lockspaces: lockspaces.map(|one| one.name.as_str().into()).collect(),
        sessions: sessions.collect(),
        resources: counts.resources as u64,
        locks: counts.locks as u64,
        waiting: counts.waiting as u64,
        server: machine.server().0,
        leader: machine.leader().map_or(0, |leader| leader.0),
        coverage: Some(render::coverage(coverage(counts))),
    }
}

/// Builds this server's reply to a peer's query for lockspaces. Call it outside the event loop, because each lockspace
/// may list thousands of sessions.
pub(crate) fn lockspaces(state: &ClusterState, counts: &Counts) -> wire::LockspacesReply {
    let listing = state.lockspaces().iter().map(|(&id, lockspace)| {
        let known = counts.lockspaces.get(&id).copied().unwrap_or_default();
        let sessions = lockspace.sessions.iter().map(|&session| {
            let known = state.sessions().get(&session);
            let name = known.map(|known| known.name.as_str().to_owned());
            (session, name.unwrap_or_default())
        });
        LockspaceListing {
            name: lockspace.name.as_str().into(),
            id,
            options: lockspace.options.locks,
            sessions: sessions.collect(),
            resources: known.resources as u64,
            locks: known.locks as u64,
            waiting: known.waiting as u64,
            orphans: known.orphans as u64,
        }
    });
    render::lockspaces(listing.collect(), coverage(counts))
}

fn coverage(counts: &Counts) -> Coverage {
    Coverage::of(counts.slots.iter().copied())
}
