//! Tests of the lock servers' replicated state machine: how Raft commands change servers, slots (shards of the lock
//! table) and sessions.
//!
//! This file has the shared fixture, and the tests of `ForceNewEpochs` (recovery from a lost majority), duplicate
//! entries and limits.

mod bad_states;
mod fencing;
mod leases;
mod numbers;
mod sessions;
mod slots;

use std::vec::Vec;

use super::*;
use crate::ids::{Epoch, Incarnation};
use crate::slot::SlotId;

/// A cluster state to which a test applies commands.
struct Cluster {
    state: ClusterState,
    at: u64,
    /// The effects of the last command.
    effects: Vec<Effect>,
}

const V1: Versions = Versions { min: 1, max: 1 };

fn endpoint(server: u64) -> Endpoint {
    Endpoint::lossy(&std::format!("10.0.0.{server}:7170"))
}

impl Cluster {
    fn new(servers: u64) -> Self {
        let (state, effects) = (ClusterState::new(), Vec::new());
        let mut cluster = Self {
            state,
            at: 0,
            effects,
        };
        for server in 1..=servers {
            cluster.add(server, Role::Voter);
            cluster.start(server, server.into());
        }
        cluster.serve();
        cluster
    }

    /// Applies a command, runs `check_step`, and checks that a copy of the state gives the same result.
    fn apply(&mut self, command: Command) -> Reply {
        self.at += 1;
        self.effects.clear();
        let before = self.state.clone();
        let at = LogIndex(self.at);
        let reply = self.state.apply(at, command.clone(), &mut self.effects);
        assert_eq!(invariants::check_step(&before, &self.state), Ok(()));
        let (mut second, mut effects) = (before, Vec::new());
        assert_eq!(second.apply(at, command, &mut effects), reply);
        assert_eq!((&second, &effects), (&self.state, &self.effects));
        reply
    }

    fn add(&mut self, server: u64, role: Role) -> Reply {
        self.apply(Command::ServerAdded {
            server: ServerId(server),
            peer_endpoint: endpoint(server),
            role,
        })
    }

    fn start(&mut self, server: u64, nonce: u128) -> Reply {
        self.start_speaking(server, nonce, V1)
    }

    fn start_speaking(&mut self, server: u64, nonce: u128, versions: Versions) -> Reply {
        self.apply(Command::ServerStarted(ServerStarted {
            server: ServerId(server),
            nonce,
            endpoint: endpoint(server),
            peer_endpoint: endpoint(server),
            versions,
        }))
    }

    /// Reports all slots of every running master as served.
    fn serve(&mut self) {
        let masters: Vec<Master> = self.state.running().collect();
        for master in masters {
            let slots = self.state.slots();
            let of = slots.filter(|(_, slot)| slot.master == Some(master));
            let slots = of.map(|(id, slot)| (id, slot.epoch)).collect();
            let by = master.incarnation;
            assert_eq!(self.apply(Command::Serving { by, slots }), Reply::Done);
        }
    }

    fn lose(&mut self, server: u64) -> Reply {
        let process = self.state.servers()[&ServerId(server)].process();
        let incarnation = process.map_or(Incarnation(0), |process| process.incarnation);
        self.apply(Command::ServerLost { incarnation })
    }

    /// Counts each server's slots. Slots without a master count for server 0.
    fn counts(&self) -> BTreeMap<u64, usize> {
        let mut counts = BTreeMap::new();
        for (_, slot) in self.state.slots() {
            let server = slot.master.map_or(0, |master| master.server.0);
            *counts.entry(server).or_default() += 1;
        }
        counts
    }

    /// Moves slots until no move is due. Returns the number of moves.
    fn settle(&mut self) -> usize {
        let mut moves = 0;
        loop {
            self.serve();
            let due = self.state.moves_due();
            if due.is_empty() {
                return moves;
            }
            for (slot, epoch, to) in due {
                assert_eq!(
                    self.apply(Command::MoveSlot { slot, epoch, to }),
                    Reply::Done
                );
                moves += 1;
            }
        }
    }

    fn join_attesting(&mut self, nonce: u128, attests: Option<Attest>) -> Reply {
        self.apply(Command::Join(Join {
            nonce,
            name: Name::lossy("node"),
            versions: V1,
            attests,
        }))
    }

    fn join(&mut self, nonce: u128) -> SessionId {
        match self.join_attesting(nonce, None) {
            Reply::Joined { session, .. } => session,
            other => panic!("{other:?}"),
        }
    }

    fn open_reply(&mut self, session: SessionId, name: &str, replayed: bool) -> Reply {
        let options = ClusterOptions {
            fenced: replayed,
            replayed,
            ..ClusterOptions::default()
        };
        self.apply(Command::OpenLockspace {
            session,
            name: Name::lossy(name),
            options: Some(options),
        })
    }

    /// Opens a lockspace, with or without journal replay. Returns its id and the dead sessions to replay.
    fn open(
        &mut self,
        session: SessionId,
        name: &str,
        replayed: bool,
    ) -> (LockspaceId, Vec<SessionId>) {
        match self.open_reply(session, name, replayed) {
            Reply::LockspaceOpened {
                lockspace, replays, ..
            } => (lockspace, replays),
            other => panic!("{other:?}"),
        }
    }

    fn expire(&mut self, session: SessionId) -> Reply {
        let why = Death::LeaseRanOut;
        self.apply(Command::Expire { session, why })
    }

    fn fence(&mut self, session: SessionId) -> Reply {
        let outcome = FenceOutcome::Done(Fenced::Command);
        self.apply(Command::FenceResult { session, outcome })
    }

    fn replayed(&mut self, dead: SessionId, lockspace: LockspaceId, by: SessionId) -> Reply {
        self.apply(Command::Replayed(NamedReplay {
            dead,
            lockspace,
            by,
        }))
    }

    /// Lists the unfinished journal replays, each with the session assigned to it.
    fn named(&self) -> Vec<Replay> {
        self.state.replays_wanted().collect()
    }

    fn purged(&self, session: SessionId) -> bool {
        let dirty = true;
        self.effects
            .contains(&Effect::SessionPurged { session, dirty })
    }
}

#[track_caller]
fn assert_refused(reply: Reply, why: CommandRefusal) {
    assert_eq!(reply, Reply::Refused(why));
}

#[test]
fn forced_epochs_skip_all_epochs_and_ids_that_may_have_been_used() {
    let mut cluster = Cluster::new(2);
    let session = cluster.join(1);
    cluster.open(session, "a", true);
    let before = cluster.state.clone();
    assert_eq!(cluster.apply(Command::ForceNewEpochs), Reply::Done);
    assert_eq!(cluster.state.running().count(), 0);
    for (id, slot) in cluster.state.slots() {
        let was = before.slot(id).epoch.0;
        assert_eq!(slot.epoch, Epoch(was + FORCED_EPOCHS));
    }
    let session_next = cluster.state.session_next().0;
    assert!(session_next - before.session_next().0 >= FORCED_SESSIONS);
    let wanted: Vec<_> = cluster.state.fences_wanted().collect();
    assert_eq!(wanted, [(session, FenceNeed::Command)]);
    cluster.start(1, 11);
    assert_eq!(cluster.counts(), BTreeMap::from([(1, 256)]));
    assert!(cluster.join(2).0 > FORCED_SESSIONS);
}

#[test]
fn an_entry_is_applied_once() {
    let mut cluster = Cluster::new(1);
    let before = cluster.state.clone();
    let session = SessionId(1);
    let reply = cluster.state.apply(
        before.applied(),
        Command::Goodbye { session },
        &mut Vec::new(),
    );
    assert_refused(reply, CommandRefusal::Applied);
    assert_eq!(cluster.state, before);
}

#[test]
fn each_cluster_limit_has_a_named_refusal() {
    let mut cluster = Cluster::new(1);
    let session = cluster.join(0);
    for number in 0..limits::LOCKSPACES_OF_SESSION_MAX {
        cluster.open(session, &std::format!("lockspace {number}"), false);
    }
    assert_refused(
        cluster.open_reply(session, "one more", false),
        CommandRefusal::LockspacesOfSession,
    );
    for server in 2..=limits::SERVERS_MAX as u64 {
        assert_eq!(cluster.add(server, Role::Learner), Reply::Done);
    }
    assert_refused(cluster.add(65, Role::Learner), CommandRefusal::Servers);
    let mut parts = cluster.state.parts();
    let one = parts.sessions[&session].clone();
    for number in 2..=limits::SESSIONS_MAX as u64 {
        let nonce = number.into();
        parts.sessions.insert(
            SessionId(number),
            Session {
                nonce,
                ..one.clone()
            },
        );
    }
    parts.session_next = SessionId(limits::SESSIONS_MAX as u64 + 1);
    cluster.state = ClusterState::from_parts(parts).unwrap();
    assert_refused(
        cluster.join_attesting(u128::MAX, None),
        CommandRefusal::Sessions,
    );

    let mut cluster = Cluster::new(1);
    let mut session = cluster.join(0);
    for number in 0..limits::LOCKSPACES_MAX {
        cluster.open(session, &std::format!("lockspace {number}"), false);
        if cluster.state.lockspaces_of(session).count() == limits::LOCKSPACES_OF_SESSION_MAX {
            session = cluster.join(number as u128);
        }
    }
    assert_refused(
        cluster.open_reply(session, "one more", false),
        CommandRefusal::Lockspaces,
    );

    let mut cluster = Cluster::new(2);
    let to = ServerId(2);
    for (started, slot) in SlotId::all().enumerate().take(limits::MOVES_MAX + 1) {
        let epoch = cluster.state.slot(slot).epoch;
        let expected = if started < limits::MOVES_MAX {
            Reply::Done
        } else {
            Reply::Refused(CommandRefusal::Moves)
        };
        let reply = cluster.apply(Command::MoveSlot { slot, epoch, to });
        assert_eq!(reply, expected);
    }
}
