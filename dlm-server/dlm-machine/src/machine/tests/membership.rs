//! Tests that add and remove lock servers in a simulated cluster (`World`), also across changes of leader. The
//! resources are sharded into 256 *slots*, which must move together with their lock tables: no client has to *claim*
//! (report) its locks again, and no operation is lost or applied twice. "The state" is the replicated cluster state.

use dlm_core::call::Call;
use dlm_core::cluster::{ClusterOptions, CommandRefusal, Endpoint, Origin, Role};
use dlm_core::recovery::PhaseName;
use dlm_core::{LockId, Mode, ServerId, SlotId, Status};

use super::super::{Notice, ServerMachine};
use super::client::{SPACE, name};
use super::failover::{pass_on, queue_up};
use super::seeds;
use super::world::{World, identity};
use crate::members::ServerIdentity;
use crate::replica::Config;

fn number(server: usize) -> ServerId {
    identity(server).server
}

fn add(server: usize, identity: ServerIdentity) -> Call {
    Call::AddServer {
        server: number(server),
        peer_endpoint: Endpoint::new(format!("server{server}:7171")).expect("an address"),
        identity: identity.0,
    }
}

fn add_server(server: usize) -> Call {
    add(server, identity(server).server_identity)
}

fn remove(server: usize) -> Call {
    let server = number(server);
    Call::RemoveServer { server }
}

/// Returns a server's role in the state and whether it votes, as the server `machine` sees it.
fn membership(machine: &ServerMachine, server: usize) -> (Option<Role>, Option<bool>) {
    let known = machine.state().servers().get(&number(server));
    let member = machine.replica().members().member(number(server));
    (known.map(|known| known.role), member.map(|one| one.voter))
}

const VOTES: (Option<Role>, Option<bool>) = (Some(Role::Voter), Some(true));
const GONE: (Option<Role>, Option<bool>) = (None, None);

impl World {
    fn leader_machine(&self) -> &ServerMachine {
        self.machine(self.leader().expect("a leader"))
    }

    /// Returns whether there is a leader, and its state machine satisfies `condition`.
    pub(super) fn leader_satisfies(&self, condition: impl Fn(&ServerMachine) -> bool) -> bool {
        let leader = self.leader();
        leader.is_some_and(|leader| condition(self.machine(leader)))
    }

    fn until_membership(&mut self, server: usize, what: (Option<Role>, Option<bool>)) {
        self.until(&format!("server {server} is {what:?}"), |world| {
            world.leader_satisfies(|machine| membership(machine, server) == what)
        });
    }

    /// Makes a call from the first client and expects success.
    fn ask(&mut self, asked: Call) {
        let done = self.clients[0].done;
        self.clients[0].ask(asked);
        self.until("the call succeeds", |world| world.clients[0].done > done);
    }

    /// Makes a call from the first client and expects a refusal.
    fn refusal_of(&mut self, asked: Call) -> CommandRefusal {
        let refused = self.clients[0].refusals.len();
        self.clients[0].ask(asked);
        self.until("the call is refused", |world| {
            world.clients[0].refusals.len() > refused
        });
        self.clients[0].refusals[refused].clone()
    }

    fn has_logged_removal(&self, server: usize) -> bool {
        let logged = (server, Notice::Removed);
        self.notices.contains(&logged)
    }

    fn slots_of(&self, server: usize) -> Vec<SlotId> {
        let machine = self.leader_machine();
        let slots = machine.state().slots();
        let its = slots.filter(|(_, slot)| {
            let master = slot.master.map(|master| master.server);
            master == Some(number(server))
        });
        its.map(|(slot, _)| slot).collect()
    }
}

#[test]
fn a_server_that_is_added_gets_slots_and_a_vote() {
    seeds(|seed| {
        // With a short log, a few lost messages cost a follower a snapshot, and so its slots.
        let long_log = |world: &mut World| world.replica.entries_kept = 4096;
        let mut world = World::configured(seed, 3, ClusterOptions::default(), long_log);
        world.loss = 3;
        let ops = queue_up(&mut world);
        let fourth = world.join();
        world.run(1_000_000);
        assert_eq!(membership(world.leader_machine(), fourth), GONE);
        world.ask(add_server(fourth));
        world.until_membership(fourth, VOTES);
        world.settle();
        assert!(world.masters(fourth, PhaseName::Serving) >= 64);
        for slot in world.slots_of(fourth) {
            let origin = world.leader_machine().state().slot(slot).origin;
            assert!(
                matches!(origin, Origin::Planned { .. }),
                "{slot}: {:?}",
                world.notices
            );
        }
        // Adding it again succeeds, and it keeps its vote.
        world.ask(add_server(fourth));
        assert_eq!(membership(world.leader_machine(), fourth), VOTES);
        // A quorum is three of four, so it needs the new server's vote.
        let victim = world.leader().expect("a leader");
        world.kill(victim);
        world.settle();
        pass_on(&mut world, &ops);
    });
}

/// The server's slots move with their tables. No message is lost here, because in this simulation a
/// server that misses a few entries gets a snapshot and loses its tables.
#[test]
fn a_server_that_is_removed_hands_its_tables_over() {
    seeds(|seed| {
        for leads in [false, true] {
            let mut world = World::with_clients(seed, 3, ClusterOptions::default());
            let ops = queue_up(&mut world);
            let leader = world.leader().expect("a leader");
            let victim = if leads { leader } else { world.follower() };
            let its = world.slots_of(victim);
            assert!(its.len() >= 85);
            world.ask(remove(victim));
            world.until_membership(victim, GONE);
            assert_ne!(world.leader(), Some(victim));
            for slot in its {
                let slot = world.leader_machine().state().slot(slot);
                let planned = matches!(slot.origin, Origin::Planned { from }
                    if from.server == number(victim));
                assert!(planned && slot.serving, "{slot:?}");
            }
            pass_on(&mut world, &ops);
            world.kill(victim);
            world.settle();
            assert_eq!(
                world.refusal_of(remove(victim)),
                CommandRefusal::NoSuchServer
            );
        }
    });
}

#[test]
fn a_server_reads_in_the_log_that_it_is_removed() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 1, ClusterOptions::default());
        let victim = world.follower();
        world.ask(remove(victim));
        world.until_membership(victim, GONE);
        world.until("the server logs its removal", |world| {
            world.has_logged_removal(victim)
        });
        world.run(1_000_000);
        assert!(!world.machine(victim).holds_lease(world.now));
        world.kill(victim);
        world.start(victim);
        // It can be added again with its existing storage.
        world.ask(add_server(victim));
        world.until_membership(victim, VOTES);
        world.settle();
        assert!(world.masters(victim, PhaseName::Serving) >= 85);
    });
}

/// A step of a membership change: its description, and a check whether the given server has reached it.
type Stage = (&'static str, fn(&ServerMachine, usize) -> bool);

fn has_slots(machine: &ServerMachine, server: usize) -> bool {
    let its = |(_, slot): (SlotId, &dlm_core::cluster::Slot)| {
        slot.master.map(|master| master.server) == Some(number(server))
    };
    machine.state().slots().any(its)
}

fn runs(machine: &ServerMachine, server: usize) -> bool {
    let known = machine.state().servers().get(&number(server));
    known.is_some_and(|known| known.process().is_some())
}

/// The state after each step of adding a server.
const ADDED: [Stage; 6] = [
    ("it is a learner", |machine, server| {
        membership(machine, server) == (None, Some(false))
    }),
    ("the state knows it", |machine, server| {
        membership(machine, server) == (Some(Role::Learner), Some(false))
    }),
    ("it runs", runs),
    ("it has a vote", |machine, server| {
        membership(machine, server) == (Some(Role::Learner), Some(true))
    }),
    ("the state knows that it votes", |machine, server| {
        membership(machine, server) == VOTES
    }),
    ("it has slots", has_slots),
];

/// The state after each step of removing a server.
const REMOVED: [Stage; 5] = [
    ("it leaves", |machine, server| {
        membership(machine, server).0 == Some(Role::Leaving)
    }),
    ("some slots moved", |machine, server| {
        let from = |slot: &dlm_core::cluster::Slot| match slot.origin {
            Origin::Planned { from } => from.server == number(server),
            Origin::Lost => false,
        };
        let moved = |(_, slot): (SlotId, &dlm_core::cluster::Slot)| slot.serving && from(slot);
        membership(machine, server).0 == Some(Role::Leaving) && machine.state().slots().any(moved)
    }),
    ("it has no slots", |machine, server| {
        membership(machine, server).0 == Some(Role::Leaving) && !has_slots(machine, server)
    }),
    ("it is no member", |machine, server| {
        membership(machine, server) == (Some(Role::Leaving), None)
    }),
    ("it is gone", |machine, server| {
        membership(machine, server) == GONE
    }),
];

#[test]
fn the_next_leader_finishes_adding_a_server_if_the_leader_dies() {
    seeds(|seed| {
        for (name, reached) in ADDED {
            println!("{name}");
            let mut world = World::with_clients(seed, 3, ClusterOptions::default());
            let ops = queue_up(&mut world);
            let fourth = world.join();
            world.clients[0].ask(add_server(fourth));
            world.until_by(100, name, |world| {
                world.leader_satisfies(|machine| reached(machine, fourth))
            });
            let leader = world.leader().expect("a leader");
            world.kill(leader);
            world.until_membership(fourth, VOTES);
            world.settle();
            assert!(world.masters(fourth, PhaseName::Serving) >= 85);
            world.start(leader);
            world.settle();
            pass_on(&mut world, &ops);
            let mut clients = world.clients.iter();
            assert!(clients.all(|client| client.refusals.is_empty()));
        }
    });
}

#[test]
fn the_next_leader_finishes_removing_a_server_if_the_leader_dies() {
    seeds(|seed| {
        // Every other seed removes the leader.
        let leads = seed % 2 == 0;
        for (name, reached) in REMOVED {
            println!("{name}, it leads: {leads}");
            let mut world = World::with_clients(seed, 3, ClusterOptions::default());
            let ops = queue_up(&mut world);
            let leader = world.leader().expect("a leader");
            let leaves = if leads { leader } else { world.follower() };
            world.clients[0].ask(remove(leaves));
            world.until_by(100, name, |world| {
                world.leader_satisfies(|machine| reached(machine, leaves))
            });
            let leader = world.leader().expect("a leader");
            world.kill(leader);
            world.run(3_000_000);
            world.start(leader);
            world.until_membership(leaves, GONE);
            world.kill(leaves);
            world.settle();
            pass_on(&mut world, &ops);
        }
    });
}

/// The test asks to remove all three servers at once. Exactly one of them must stay.
#[test]
fn the_last_server_is_not_removed() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 3, ClusterOptions::default());
        let ops = queue_up(&mut world);
        for server in 0..3 {
            world.clients[server].ask(remove(server));
        }
        world.until("all calls are answered", |world| {
            let answered =
                |client: &super::client::Client| client.refusals.len() + client.done as usize;
            world.clients.iter().map(answered).sum::<usize>() == 3
        });
        let refused = |world: &World| {
            let refused = (0..3).filter(|&client| !world.clients[client].refusals.is_empty());
            refused.collect::<Vec<_>>()
        };
        let [stays] = refused(&world)[..] else {
            panic!("one is refused, not {:?}", refused(&world));
        };
        let refusals = &world.clients[stays].refusals;
        assert_eq!(refusals[..], [CommandRefusal::LastServer]);
        for server in (0..3).filter(|&server| server != stays) {
            world.until_membership(server, GONE);
            world.kill(server);
        }
        world.settle();
        assert_eq!(world.leader(), Some(stays));
        assert_eq!(world.masters(stays, PhaseName::Serving), 256);
        pass_on(&mut world, &ops);
    });
}

#[test]
fn a_removal_waits_until_most_remaining_voters_run() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 3, ClusterOptions::default());
        let ops = queue_up(&mut world);
        let down = world.follower();
        world.kill(down);
        world.settle();
        let leaves = world.follower();
        world.ask(remove(leaves));
        world.run(5_000_000);
        let still_votes = (Some(Role::Leaving), Some(true));
        assert_eq!(membership(world.leader_machine(), leaves), still_votes);
        assert!(world.slots_of(leaves).is_empty());
        let refusal = world.refusal_of(add_server(leaves));
        assert_eq!(refusal, CommandRefusal::Leaving);
        // A stopped server is removed at once, which unblocks the other removal.
        if seed % 2 == 0 {
            world.start(down);
        } else {
            world.ask(remove(down));
        }
        world.until_membership(leaves, GONE);
        world.kill(leaves);
        world.settle();
        pass_on(&mut world, &ops);
    });
}

#[test]
fn a_member_with_a_wiped_disk_must_be_removed_before_it_is_added_again() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 3, ClusterOptions::default());
        let ops = queue_up(&mut world);
        let victim = world.follower();
        let new = ServerIdentity(77);
        world.wipe(victim, new);
        world.start(victim);
        let refused = world.refusal_of(add(victim, new));
        assert_eq!(refused, CommandRefusal::OtherStorage);
        // After a removal, it can be added with its new storage.
        world.ask(remove(victim));
        world.until_membership(victim, GONE);
        world.ask(add(victim, new));
        world.until_membership(victim, VOTES);
        world.settle();
        assert!(world.masters(victim, PhaseName::Serving) >= 85);
        pass_on(&mut world, &ops);
        // No server has the number 0.
        let nobody = Call::AddServer {
            server: ServerId(0),
            peer_endpoint: Endpoint::new("nobody").expect("an address"),
            identity: 1,
        };
        assert_eq!(world.refusal_of(nobody), CommandRefusal::NoSuchServer);
    });
}

const LOCKS: u64 = 40;

/// With two servers, one client holds locks and another waits for them. The first client sends operations but misses
/// the replies. A third server then starts and takes a third of the slots, and the client reconnects.
#[test]
fn replies_missed_before_a_move_are_resent_after_it() {
    seeds(|seed| {
        // Keep a long log. A server that got a snapshot would lose its tables, and the client, which receives nothing,
        // would then fail to claim and be evicted.
        let mut world = World::keeping(seed, &[0, 1], Config::DEFAULT.entries_kept);
        world.loss = 3;
        world.settle();
        world.open_space(2, ClusterOptions::default());
        let mut waits = Vec::new();
        for lock in 0..LOCKS {
            let text = format!("m{lock}");
            world.hold(0, lock, &text, Mode::Ex);
            waits.push(world.clients[1].lock(lock, &text, Mode::Pr));
            world.until_callbacks(lock + 1);
        }
        let before: Vec<usize> = masters(&world);
        world.deaf.insert(0);
        // These unlocks and requests would be refused if they were applied twice.
        let unlocked: Vec<_> = (0..LOCKS / 2)
            .map(|lock| world.clients[0].unlock(lock))
            .collect();
        let requested: Vec<_> = (0..LOCKS)
            .map(|lock| world.clients[0].lock(100 + lock, &format!("n{lock}"), Mode::Ex))
            .collect();
        for wait in &waits[..unlocked.len()] {
            world.until_status(1, *wait, Status::Granted);
        }
        world.start(2);
        world.settle();
        assert!(world.masters(2, PhaseName::Serving) >= 85);
        world.until("the old masters drop the moved tables", |world| {
            let leaving = |server| world.masters(server, PhaseName::Leaving);
            leaving(0) + leaving(1) == 0
        });
        let after = masters(&world);
        let moved = before.iter().zip(&after).filter(|(a, b)| a != b).count();
        assert!(moved > 5, "{moved} of the resources moved");
        // An old master may die with its undelivered replies.
        let victim = world.follower();
        if seed % 2 == 0 && victim != 2 {
            world.kill(victim);
            world.start(victim);
        }
        world.clients[0].break_streams();
        world.deaf.clear();
        for op in unlocked {
            world.until_status(0, op, Status::Unlocked);
        }
        for op in requested {
            world.until_status(0, op, Status::Granted);
        }
        for lock in LOCKS / 2..LOCKS {
            let wait = waits[lock as usize];
            assert_eq!(world.clients[1].status(wait), None);
            world.release(0, lock);
            world.until_status(1, wait, Status::Granted);
        }
        assert_eq!(world.clients[1].locks.len() as u64, LOCKS);
        assert!(world.clients[1].locks.contains_key(&LockId(0)));
    });
}

fn masters(world: &World) -> Vec<usize> {
    let slots = (0..LOCKS).map(|lock| SlotId::of(SPACE, &name(&format!("m{lock}"))));
    slots.map(|slot| world.master_of(slot)).collect()
}
