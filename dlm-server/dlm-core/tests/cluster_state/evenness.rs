//! A property test of the cluster's replicated state: the 256 slots (shards of the lock resources) stay evenly spread
//! over their masters (the servers that serve them) as servers come and go, with no more moves than necessary.

use dlm_core::cluster::limits::MOVES_MAX;
use dlm_core::cluster::{ClusterState, Command, Master, Origin, Reply, Role, invariants};
use dlm_core::{LogIndex, ServerId};
use glockwork_testing::effort::cases;
use proptest::collection::vec;
use proptest::prelude::*;

use super::steps::{V1, added, moves, serving, started};

/// A change to the servers.
#[derive(Clone, Copy, Debug)]
enum Change {
    Start(u64),
    Lose(u64),
    Leave(u64),
    Return(u64),
    Settle,
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        4 => (1_u64..8).prop_map(Change::Start),
        2 => (1_u64..8).prop_map(Change::Lose),
        1 => (1_u64..8).prop_map(Change::Leave),
        1 => (1_u64..8).prop_map(Change::Return),
        2 => Just(Change::Settle),
    ]
}

struct Servers {
    state: ClusterState,
    at: u64,
}

impl Servers {
    fn apply(&mut self, command: Command) -> Reply {
        self.at += 1;
        self.state
            .apply(LogIndex(self.at), command, &mut Vec::new())
    }

    fn set_role(&mut self, server: u64, role: Role) {
        self.apply(added(ServerId(server), role));
    }

    /// Removes a leaving server and adds it again.
    fn add_again(&mut self, server: u64) {
        if self.state.servers()[&ServerId(server)].role == Role::Leaving {
            let removed = ServerId(server);
            self.apply(Command::ServerRemoved { server: removed });
            self.set_role(server, Role::Voter);
        }
    }

    fn start(&mut self, server: u64) {
        self.apply(started(ServerId(server), self.at.into(), V1));
    }

    /// Serves all slots and makes the due moves, until none is due. Returns the number of moves.
    fn settle(&mut self) -> Result<usize, TestCaseError> {
        let mut moved = 0;
        loop {
            for command in serving(&self.state, 1) {
                self.apply(command);
            }
            let due = moves(&self.state);
            if due.is_empty() {
                return Ok(moved);
            }
            prop_assert!(due.len() <= MOVES_MAX && moved <= 512, "too many moves");
            moved += due.len();
            for command in due {
                prop_assert_eq!(self.apply(command), Reply::Done);
            }
        }
    }

    /// Counts the slots of each running server that is not leaving, or of each running server if all are leaving.
    fn counts(&self) -> Vec<usize> {
        let stays = |one: &Master| self.state.servers()[&one.server].role != Role::Leaving;
        let mut eligible: Vec<Master> = self.state.running().filter(stays).collect();
        if eligible.is_empty() {
            eligible = self.state.running().collect();
        }
        eligible.into_iter().map(|one| self.count(one)).collect()
    }

    fn count(&self, master: Master) -> usize {
        let slots = self.state.slots();
        let owned = slots.filter(|(_, slot)| slot.master == Some(master));
        owned.count()
    }

    /// Returns the fewest moves that balance the slots and drain the leaving servers.
    fn fewest_moves(&self) -> usize {
        let mut counts = self.counts();
        if counts.is_empty() {
            return 0;
        }
        counts.sort_unstable_by_key(|&count| std::cmp::Reverse(count));
        let (each, more) = (256 / counts.len(), 256 % counts.len());
        let target = |rank: usize| each + usize::from(rank < more);
        let missing = counts.iter().enumerate();
        missing
            .map(|(rank, &has)| target(rank).saturating_sub(has))
            .sum()
    }
}

fn check_changes(changes: &[Change]) -> Result<(), TestCaseError> {
    let mut servers = Servers {
        state: ClusterState::new(),
        at: 0,
    };
    for server in 1..8 {
        servers.set_role(server, Role::Voter);
    }
    for &change in changes {
        let before = servers.state.clone();
        match change {
            Change::Start(server) => servers.start(server),
            Change::Leave(server) => servers.set_role(server, Role::Leaving),
            Change::Return(server) => servers.add_again(server),
            Change::Lose(server) => {
                let process = before.servers()[&ServerId(server)].process();
                let Some(incarnation) = process.map(|process| process.incarnation) else {
                    continue;
                };
                servers.apply(Command::ServerLost { incarnation });
                for (id, slot) in before.slots() {
                    let had = slot
                        .master
                        .is_some_and(|one| one.incarnation == incarnation);
                    let from = matches!(slot.origin, Origin::Planned { from }
                        if from.incarnation == incarnation && !slot.serving);
                    let moved = servers.state.slot(id) != slot;
                    prop_assert_eq!(moved, had || from, "slot {}", id);
                }
                let least = servers.counts().into_iter().min().unwrap_or(0);
                for master in servers.state.running() {
                    let has = servers.count(master);
                    let had = before
                        .slots()
                        .filter(|(_, slot)| slot.master == Some(master));
                    let gained = has > had.count();
                    prop_assert!(!gained || has <= least + 1, "{:?} got too many", master);
                }
            }
            Change::Settle => {
                for command in serving(&servers.state, 1) {
                    servers.apply(command);
                }
                let least = servers.fewest_moves();
                prop_assert_eq!(servers.settle()?, least, "no needless moves");
                let counts = servers.counts();
                let (min, max) = (counts.iter().min(), counts.iter().max());
                prop_assert!(
                    min.zip(max).is_none_or(|(min, max)| max - min <= 1),
                    "{counts:?}"
                );
                prop_assert_eq!(
                    counts.iter().sum::<usize>(),
                    if counts.is_empty() { 0 } else { 256 }
                );
            }
        }
        prop_assert_eq!(invariants::check_step(&before, &servers.state), Ok(()));
    }
    Ok(())
}

proptest! {
    #![proptest_config(cases(150))]

    #[test]
    fn slots_are_shared_evenly_and_move_no_more_than_they_must(
        changes in vec(change(), 1..40)
    ) {
        check_changes(&changes)?;
    }
}
