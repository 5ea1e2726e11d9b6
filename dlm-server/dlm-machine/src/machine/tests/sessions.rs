//! Tests of a session's life cycle in a simulated cluster of lock servers (`World`): locking, leaving, expiry, fencing,
//! and the replay of a dead session's journal by a survivor. Each *slot* (a shard of the resources) has one server as
//! its *master*.

use dlm_core::call::Call;
use dlm_core::cluster::{ClusterOptions, CommandRefusal, Death, Name, NamedReplay, ReplayOrder};
use dlm_core::link::StreamRefusal;
use dlm_core::{Mode, Owner, Refusal, SlotId, Status};

use super::super::Notice;
use super::client::{SPACE, name};
use super::leases::name_at;
use super::seeds;
use super::world::World;

/// A server that lags behind the log keeps serving while its lease holds.
#[test]
fn a_lagging_server_does_not_refuse_a_newly_opened_lockspace() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 1, ClusterOptions::default());
        let opens = world.client();
        let never = world.client();
        // Let the clients open their streams.
        world.run(500_000);
        let behind = world.follower();
        let text = name_at(&world, behind);
        world.cut(behind);
        let space = Name::new("space").expect("a name");
        world.clients[opens].open(space.clone(), None);
        world.until("the lockspace opens", |world| {
            world.clients[opens].spaces.contains_key(&space)
        });
        let locked = world.clients[opens].lock(1, &text, Mode::Pr);
        let gone = world.clients[never].lock(1, &text, Mode::Pr);
        world.run(20_000);
        assert_eq!(world.clients[opens].status(locked), None);
        assert!(world.machine(behind).holds_lease(world.now));
        world.heal();
        world.until_status(opens, locked, Status::Granted);
        let refused = Status::Refused(Refusal::NoSuchLockspace);
        world.until_status(never, gone, refused);
        assert_eq!(world.master_of(SlotId::of(SPACE, &name(&text))), behind);
    });
}

#[test]
fn locks_are_served_by_the_masters_of_their_slots() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 2, ClusterOptions::default());
        let mut masters = std::collections::BTreeSet::new();
        for lock in 0..24 {
            let text = format!("r{lock}");
            masters.insert(world.master_of(SlotId::of(SPACE, &name(&text))));
            world.hold(0, lock, &text, Mode::Pr);
            let op = world.clients[1].lock(lock, &text, Mode::Ex);
            world.until_callbacks(lock + 1);
            assert_eq!(world.clients[1].status(op), None);
            let down = world.clients[0].convert(lock, Mode::Nl);
            world.until_status(0, down, Status::Granted);
            world.until_status(1, op, Status::Granted);
            let up = world.clients[0].convert(lock, Mode::Pr);
            let tried = world.clients[0].try_lock(100 + lock, &text, Mode::Ex);
            world.until_status(0, tried, Status::TryFailed);
            world.release(1, lock);
            world.until_status(0, up, Status::Granted);
        }
        assert_eq!(masters.len(), 3, "all three serve");
        world.end_owner(Owner(0));
        let purged = world.clients[0].purged.iter();
        assert_eq!(purged.map(|(_, locks)| locks).sum::<u32>(), 24);
    });
}

/// The unreadable operation consumes its sequence number, so the next message leaves no gap.
#[test]
fn an_unreadable_operation_is_refused_and_the_stream_continues() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 1, ClusterOptions::default());
        world.hold(0, 1, "a", Mode::Ex);
        let why = Refusal::NameLength;
        let ops = world.with_client(0, |client, world| client.unreadable(why, world));
        assert!(!ops.is_empty());
        for op in ops {
            world.until_status(0, op, Status::Refused(why));
        }
        let down = world.clients[0].convert(1, Mode::Nl);
        world.until_status(0, down, Status::Granted);
        assert_eq!(world.clients[0].ends, []);
    });
}

#[test]
fn a_goodbye_leaves_nothing_behind() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 2, ClusterOptions::default());
        world.hold(0, 1, "a", Mode::Ex);
        let waits = world.clients[1].lock(1, "a", Mode::Ex);
        world.until_callbacks(1);
        let session = world.clients[0].session().expect("a session");
        let nonce = world.clients[0].nonce;
        world.clients[0].ask(Call::Goodbye { session, nonce });
        world.until_status(1, waits, Status::Granted);
        assert_eq!(world.clients[0].done, 1);
        let leader = world.leader().expect("a leader");
        let sessions = world.machine(leader).state().sessions();
        assert!(!sessions.contains_key(&session));
        world.clients[0].ask(Call::KeepAlive { session, nonce });
        world.until("the keepalive is refused", |world| {
            !world.clients[0].refusals.is_empty()
        });
        let refusal = &world.clients[0].refusals[0];
        assert_eq!(*refusal, CommandRefusal::NoSuchSession);
    });
}

/// If no fence command is configured, the expiry of the session's lease is the fence.
#[test]
fn a_session_that_expires_is_fenced_and_purged_and_its_waiters_are_granted() {
    seeds(|seed| {
        for fenced in [false, true] {
            let options = ClusterOptions::default();
            let mut world = World::configured(seed, 2, options, |world| world.fences = fenced);
            world.hold(0, 1, "a", Mode::Ex);
            let waits = world.clients[1].lock(1, "a", Mode::Ex);
            world.until_callbacks(1);
            let (before, session) = (world.now, world.clients[0].session().expect("a session"));
            world.clients[0].silent = true;
            world.until_status(1, waits, Status::Granted);
            let lease_us = dlm_core::cluster::Timing::DEFAULT.session_lease_us;
            assert!(world.now.since(before) > lease_us - 1_100_000, "too early");
            let died = Notice::Died {
                session,
                why: Death::LeaseRanOut,
            };
            assert!(world.notices.iter().any(|(_, notice)| *notice == died));
            assert_eq!(world.fenced.contains(&session), fenced);
            // A dead or purged session gets no replies.
            let other = world.clients[0].lock(2, "b", Mode::Pr);
            world.clients[0].silent = false;
            world.run(2_000_000);
            assert_eq!(world.clients[0].status(other), None);
            assert!(world.clients[0].dead);
        }
    });
}

/// The lockspace demands more than the lease and no command is configured, so an operator must confirm.
#[test]
fn a_fenced_lockspace_without_a_fence_command_waits_for_an_operator() {
    seeds(|seed| {
        let options = ClusterOptions {
            fenced: true,
            ..ClusterOptions::default()
        };
        let mut world = World::with_clients(seed, 2, options);
        world.hold(0, 1, "a", Mode::Ex);
        let waits = world.clients[1].lock(1, "a", Mode::Ex);
        let session = world.clients[0].session().expect("a session");
        world.clients[0].silent = true;
        world.run(3 * dlm_core::cluster::Timing::DEFAULT.session_lease_us);
        let leader = world.leader().expect("a leader");
        assert_eq!(world.machine(leader).state().fences_wanted().count(), 1);
        assert_eq!(world.clients[1].status(waits), None);
        world.clients[1].ask(Call::FenceConfirmed { session });
        world.until_status(1, waits, Status::Granted);
    });
}

/// The session gets the replay order well before its next keepalive is due, and again from a new leader.
#[test]
fn the_replayer_is_notified_promptly_and_locks_wait_for_the_replay() {
    seeds(|seed| {
        let options = ClusterOptions {
            replayed: true,
            ..ClusterOptions::default()
        };
        let mut world = World::with_clients(seed, 3, options);
        world.hold(0, 1, "a", Mode::Ex);
        let waits = world.clients[2].lock(1, "a", Mode::Ex);
        let dead = world.clients[0].session().expect("a session");
        world.clients[0].silent = true;
        world.until("the session is fenced", |world| {
            world.leader_satisfies(|leader| leader.state().replays_wanted().next().is_some())
        });
        let fenced = world.now;
        world.until("the survivor gets the replay order", |world| {
            !world.clients[1].replays.is_empty()
        });
        let delay_us = world.now.since(fenced);
        assert!(delay_us < 200_000, "after {delay_us} us");
        let order = ReplayOrder {
            dead,
            name: Name::new("client0").expect("a name"),
            lockspace: SPACE,
        };
        assert_eq!(world.clients[1].replays, std::slice::from_ref(&order));
        assert_eq!(world.clients[2].replays, []);
        let leader = world.leader().expect("a leader");
        world.kill(leader);
        world.clients[1].replays.clear();
        world.until("the next leader repeats the order", |world| {
            world.clients[1].replays == [order.clone()]
        });
        assert_eq!(world.clients[2].status(waits), None);
        let (by, nonce) = (
            world.clients[1].session().expect("a session"),
            world.clients[1].nonce,
        );
        let replay = NamedReplay {
            dead,
            lockspace: SPACE,
            by,
        };
        world.clients[1].ask(Call::Replayed { replay, nonce });
        world.until_status(2, waits, Status::Granted);
        world.until("nothing is left to replay", |world| {
            world.clients[1].replays.is_empty()
        });
    });
}

/// A dead session whose fence fails keeps its locks and gets no new ones, until an operator confirms the fence.
#[test]
fn a_session_whose_fence_fails_stays_dead() {
    seeds(|seed| {
        let mut world = World::with_failing_fence(seed, 2);
        world.hold(0, 1, "a", Mode::Ex);
        let waits = world.clients[1].lock(1, "a", Mode::Ex);
        let session = world.clients[0].session().expect("a session");
        world.clients[0].silent = true;
        world.until("its fence failed twice", |world| {
            world.fenced.iter().filter(|&&of| of == session).count() >= 2
        });
        assert_eq!(world.clients[1].status(waits), None);
        world.with_client(0, |client, world| {
            client.break_streams();
            client.ends.clear();
            client.sync(world);
        });
        world.run(50_000);
        let ends = &world.clients[0].ends;
        assert!(!ends.is_empty());
        assert!(
            ends.iter().all(|why| *why == StreamRefusal::SessionDead),
            "{ends:?}"
        );
        world.clients[1].ask(Call::FenceConfirmed { session });
        world.until_status(1, waits, Status::Granted);
    });
}

/// A client does not wait for the reply to a *quiet* unlock. The server marks that reply as *lazy*: it may be delayed.
#[test]
fn only_the_reply_to_a_quiet_unlock_is_lazy() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 2, ClusterOptions::default());
        for (client, text) in [(0, "wanted"), (1, "other")] {
            world.hold(client, 1, text, Mode::Ex);
        }
        let waits = world.clients[1].lock(2, "wanted", Mode::Ex);
        world.until_callbacks(1);
        let quiet = world.clients[0].unlock_as(1, true);
        assert_eq!(quiet, waits, "only the session tells the replies apart");
        world.until_status(1, waits, Status::Granted);
        world.release(1, 2);
        assert_eq!(world.lazy, [quiet]);
    });
}
