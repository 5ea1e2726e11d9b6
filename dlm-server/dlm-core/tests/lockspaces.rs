//! Checks that a resource's fencing tokens keep growing while its lockspace ends and is reopened, and while its slot
//! (its shard of the resources) is recovered.
//!
//! The cluster state allocates the lockspace ids, and each slot gets a new lock table with each epoch (each assignment
//! to a server), as in a real cluster. A failure prints the shrunk steps and saves its seed in `proptest-regressions`.

use std::collections::BTreeMap;

use dlm_core::cluster::{ClusterState, Command, Name, Reply, Role};
use dlm_core::{
    Epoch, Input, Limits, LockId, LockTable, LockspaceId, LogIndex, Mode, OpId, Output, Owner,
    RequestFlags, ResourceName, ServerId, SessionId, SlotId, Status, Tick, Token,
};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::cluster_state::steps::{V1, added, join, started};

struct World {
    state: ClusterState,
    at: u64,
    tables: BTreeMap<SlotId, (Epoch, LockTable)>,
    session: SessionId,
    /// The largest token of each resource, by the name of its lockspace.
    tokens: BTreeMap<(String, u8), Token>,
    /// All lockspace ids issued so far.
    numbers: Vec<LockspaceId>,
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            state: ClusterState::new(),
            at: 0,
            tables: BTreeMap::new(),
            session: SessionId(0),
            tokens: BTreeMap::new(),
            numbers: Vec::new(),
        };
        world.apply(added(ServerId(1), Role::Voter));
        world.apply(started(ServerId(1), 1, V1));
        world.join();
        world
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.at += 1;
        self.state
            .apply(LogIndex(self.at), command, &mut Vec::new())
    }

    fn join(&mut self) {
        match self.apply(join(self.at.into(), V1, None)) {
            Reply::Joined { session, .. } => self.session = session,
            other => panic!("{other:?}"),
        }
    }

    fn open(&mut self, name: &str) -> LockspaceId {
        let reply = self.apply(Command::OpenLockspace {
            session: self.session,
            name: Name::lossy(name),
            options: None,
        });
        match reply {
            Reply::LockspaceOpened { lockspace, .. } => lockspace,
            other => panic!("{other:?}"),
        }
    }

    /// Locks a resource in EX and unlocks it. Returns the grant's token.
    fn lock(&mut self, lockspace: LockspaceId, resource: u8) -> Token {
        let name = ResourceName::new(&[resource]).expect("a name");
        let slot = SlotId::of(lockspace, &name);
        let epoch = self.state.slot(slot).epoch;
        let new = || (epoch, LockTable::for_epoch(Limits::DEFAULT, 1, epoch));
        let known = self.tables.entry(slot).or_insert_with(new);
        if known.0 < epoch {
            *known = new();
        }
        let (session, lock, flags) = (self.session, LockId(1), RequestFlags::empty());
        let owner = Owner(0);
        let inputs = [
            Input::SessionStarted { session },
            Input::OpenLockspace { session, lockspace },
            Input::Request {
                session,
                op: OpId(1),
                lockspace,
                lock,
                name,
                mode: Mode::Ex,
                flags,
                owner,
            },
            Input::Unlock {
                session,
                op: OpId(2),
                lock,
                flags,
                value: None,
            },
        ];
        let mut out = Vec::new();
        for input in inputs {
            known.1.step(Tick(self.at), input, &mut out);
        }
        match out[..] {
            [
                Output::Done {
                    status: Status::Granted,
                    token,
                    ..
                },
                ..,
            ] => token,
            _ => panic!("not granted at once: {out:?}"),
        }
    }

    /// Acts like `dlm lock`: opens the lockspace, locks, unlocks, and then leaves the lockspace or ends the session.
    fn visit(&mut self, name: &str, resource: u8, leaves: bool) -> Result<(), TestCaseError> {
        let lockspace = self.open(name);
        prop_assert!(!self.numbers.contains(&lockspace), "{lockspace:?} twice");
        self.numbers.push(lockspace);
        let token = self.lock(lockspace, resource);
        let before = self.tokens.insert((name.to_owned(), resource), token);
        prop_assert!(before < Some(token), "{token:?} after {before:?}");
        let session = self.session;
        if leaves {
            self.apply(Command::LeaveLockspace { session, lockspace });
        } else {
            self.apply(Command::Goodbye { session });
            self.join();
        }
        prop_assert!(self.state.lockspaces().is_empty());
        Ok(())
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// The session opens a lockspace, locks one resource, and ends the lockspace again.
    Visit {
        lockspace: u8,
        resource: u8,
        leaves: bool,
    },
    /// The slot's table is lost, and the slot starts a new epoch.
    Recover(u8),
    /// The state is restored from a snapshot.
    Snapshot,
}

fn step() -> impl Strategy<Value = Step> {
    let visit = (0_u8..5, 0_u8..3, any::<bool>());
    prop_oneof![
        8 => visit.prop_map(|(lockspace, resource, leaves)| {
            Step::Visit { lockspace, resource, leaves }
        }),
        1 => any::<u8>().prop_map(Step::Recover),
        1 => Just(Step::Snapshot),
    ]
}

proptest! {
    #[test]
    fn tokens_grow_although_a_lockspace_comes_and_goes(steps in vec(step(), 1..200)) {
        let mut world = World::new();
        for step in steps {
            match step {
                Step::Visit { lockspace, resource, leaves } => {
                    world.visit(&format!("lockspace {lockspace}"), resource, leaves)?;
                }
                Step::Recover(slot) => {
                    let slot = SlotId::new(slot.into()).expect("a slot");
                    let epoch = world.state.slot(slot).epoch;
                    world.apply(Command::RecoverSlot { slot, epoch, to: None });
                }
                Step::Snapshot => {
                    let parts = world.state.parts();
                    world.state = ClusterState::from_parts(parts).expect("a valid state");
                }
            }
        }
    }
}
