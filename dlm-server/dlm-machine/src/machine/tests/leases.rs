//! Tests of the lock servers' own leases, in a simulated cluster (`World`): a server that is cut off grants no locks
//! and renews no leases. The leader then declares it *lost* and reassigns its slots (shards of the resources). The
//! server rejoins as a new *incarnation*, without its lock tables.

use dlm_core::call::{Call, CallAnswer, CallId};
use dlm_core::cluster::{ClusterOptions, Name, Timing};
use dlm_core::recovery::PhaseName;
use dlm_core::{Mode, SlotId, Status};

use super::super::{Input, Notice};
use super::client::{SPACE, name};
use super::seeds;
use super::world::World;

/// Returns the name of a resource that `server` masters.
pub(super) fn name_at(world: &World, server: usize) -> String {
    let names = (0..).map(|number| format!("n{number}"));
    let mut its = names.filter(|text| world.master_of(SlotId::of(SPACE, &name(text))) == server);
    its.next().expect("the server has slots")
}

#[test]
fn a_server_that_is_cut_off_serves_nothing_after_its_lease() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 1, ClusterOptions::default());
        let cut = world.follower();
        let text = name_at(&world, cut);
        world.hold(0, 1, &text, Mode::Pr);
        let before = world.now;
        world.cut(cut);
        world.until_lease_ends(cut);
        let timing = Timing::DEFAULT;
        assert!(world.now.since(before) <= timing.server_lease_us);
        let leader = world.leader().expect("a leader");
        let running = world.machine(leader).state().running().count();
        assert_eq!(running, 3, "nobody else serves its slots yet");
        // The client still reaches the server. A trylock fails, and a normal request waits.
        let tried = world.clients[0].try_lock(2, &text, Mode::Pr);
        let waits = world.clients[0].lock(3, &text, Mode::Pr);
        world.run(25_000);
        assert_eq!(world.clients[0].status(tried), Some(Status::TryFailed));
        assert_eq!(world.clients[0].status(waits), None);
        // Its slots move to other servers, where the client claims its locks.
        world.until_status(0, waits, Status::Granted);
        assert_ne!(world.master_of(SlotId::of(SPACE, &name(&text))), cut);
        assert!(
            world.masters(cut, PhaseName::Serving) > 0,
            "the isolated server has not learnt of the move"
        );
        assert!(!world.machine(cut).holds_lease(world.now));
        world.heal();
        world.settle();
        let lost = |(server, notice): &(usize, Notice)| {
            *server == cut && matches!(notice, Notice::Lost { .. })
        };
        assert!(
            world.notices.iter().any(lost),
            "the server learns it was lost"
        );
        world.release(0, 1);
    });
}

#[test]
fn a_deposed_leader_renews_nothing() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 1, ClusterOptions::default());
        let deposed = world.leader().expect("a leader");
        let incarnation = world
            .machine(deposed)
            .incarnation()
            .expect("an incarnation");
        let before = world.now;
        world.cut(deposed);
        // The deposed server considers itself the leader until an election timeout passes without contact.
        world.run(20_000);
        let session = world.clients[0].session().expect("a session");
        let nonce = world.clients[0].nonce;
        let (call, asked) = (CallId(7), Call::KeepAlive { session, nonce });
        world.input(deposed, Input::Call { call, asked });
        world.until_lease_ends(deposed);
        assert!(world.now.since(before) <= Timing::DEFAULT.server_lease_us);
        world.until("a new leader has reassigned the slots", |world| {
            world.leader().is_some_and(|leader| {
                let state = world.machine(leader).state();
                leader != deposed && state.server_of(incarnation).is_none()
            })
        });
        assert!(!world.machine(deposed).holds_lease(world.now));
        let mut answers = world.answers.iter().filter(|(of, _)| *of == call);
        assert!(answers.all(|(_, answer)| matches!(answer, CallAnswer::NotLeader(_))));
        world.heal();
        world.settle();
        assert_ne!(world.machine(deposed).incarnation(), Some(incarnation));
    });
}

/// The server has missed individual events, so it drops its tables and starts a new incarnation.
#[test]
fn a_server_that_gets_a_snapshot_starts_a_new_incarnation() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 1, ClusterOptions::default());
        let text = name_at(&world, world.follower());
        world.hold(0, 1, &text, Mode::Ex);
        let cut = world.follower();
        world.cut(cut);
        for number in 0..60 {
            let name = Name::new(format!("other{number}")).expect("a name");
            world.clients[0].open(name, None);
        }
        world.until("all lockspaces are open", |world| {
            world.clients[0].spaces.len() == 61
        });
        world.until("the server is declared lost", |world| {
            let leader = world.leader().expect("a leader");
            world.machine(leader).state().running().count() == 2
        });
        let from = world.notices.len();
        world.heal();
        world.settle();
        let notices = world.notices[from..].iter();
        let its: Vec<&Notice> = notices
            .filter(|(server, _)| *server == cut)
            .map(|(_, notice)| notice)
            .collect();
        let at = |what: fn(&Notice) -> bool| its.iter().position(|notice| what(notice));
        let restored = at(|notice| matches!(notice, Notice::Restored { .. }));
        let lost = at(|notice| matches!(notice, Notice::Lost { .. }));
        let again = at(|notice| matches!(notice, Notice::Announced { .. }));
        assert!(
            restored.is_some() && restored < lost && lost < again,
            "{its:?}"
        );
        world.release(0, 1);
    });
}

/// One follower loses the leader earlier than the other, and so knows nothing of the last renewals.
#[test]
fn a_leader_is_declared_lost_soon_after_its_lease_but_never_before() {
    let timing = Timing::DEFAULT;
    seeds(|seed| {
        for earlier_us in [0, 30_000, 120_000, 1_000_000] {
            let mut world = World::with_clients(seed, 0, ClusterOptions::default());
            let (old, early) = (world.leader().expect("a leader"), world.follower());
            let incarnation = world.machine(old).incarnation().expect("an incarnation");
            world.cuts.extend([(old, early), (early, old)]);
            world.run(earlier_us);
            world.cut(old);
            let mut held = world.now;
            let mut elected = None;
            let is_lost = |world: &World| {
                let mut states = world.runs().map(|server| world.machine(server).state());
                states.any(|state| state.server_of(incarnation).is_none())
            };
            while !is_lost(&world) {
                world.run(1_000);
                if world.machine(old).holds_lease(world.now) {
                    held = world.now;
                }
                if world.leader().is_some_and(|leader| leader != old) {
                    elected.get_or_insert(world.now);
                }
            }
            assert!(world.now.since(held) >= timing.server_margin_us);
            let elected = elected.expect("a new leader was elected");
            assert!(world.now.since(elected) < timing.server_lease_us / 2);
        }
    });
}

#[test]
fn idle_servers_tick_once_a_heartbeat_and_keep_their_leases() {
    const HEARTBEATS: u64 = 100;
    seeds(|seed| {
        let mut world = World::with_clients(seed, 2, ClusterOptions::default());
        world.run(1_000_000);
        let before = world.ticks;
        for _ in 0..HEARTBEATS * Timing::DEFAULT.heartbeat_us / 1_000 {
            world.run(1_000);
            assert!(
                world
                    .runs()
                    .all(|it| world.machine(it).holds_lease(world.now))
            );
        }
        let ticks = world.ticks - before;
        assert!(ticks < 3 * HEARTBEATS * 3 / 2, "{ticks}");
    });
}
