//! Tests of the coordinator, the part of the lock servers' leader that times leases and starts fences, with a scripted
//! clock. It acknowledges a lease renewal after a *round*, in which a quorum confirms that this server still leads.

use super::*;
use crate::machine::tests::{apply, expire, join, state};
use dlm_core::cluster::{ClusterOptions, Name};

const TIMING: Timing = Timing::DEFAULT;
/// The most time that counts against leases between two ticks, however long the leader was stopped.
const GAP_US_MAX: u64 = (SLEEP_TICKS_MAX + 1) * TIMING.tick_us;
const SESSION: SessionId = SessionId(1);
const PROCESS: Incarnation = Incarnation(2);

const SERVER_RENEWAL: Renewal<()> = Renewal::Server {
    incarnation: PROCESS,
    reply: (),
};

/// Ticks until `until`, and returns the resulting duties.
fn run(coordinator: &mut Coordinator<()>, from: u64, until: u64) -> Vec<Duty<()>> {
    let mut duties = Vec::new();
    for now in (from..=until).step_by(10_000) {
        coordinator.tick(Tick(now), Context(now), &state(), &mut duties);
    }
    duties
}

fn renewal() -> Renewal<()> {
    Renewal::Session {
        session: SESSION,
        nonce: 2,
        reply: (),
    }
}

fn is_expire(duty: &Duty<()>) -> bool {
    matches!(duty, Duty::Propose(Command::Expire { session, .. }) if *session == SESSION)
}

fn is_lost(duty: &Duty<()>) -> bool {
    matches!(duty, Duty::Propose(Command::ServerLost { .. }))
}

#[test]
fn a_renewal_is_acknowledged_by_the_round_that_began_after_it() {
    let mut coordinator = Coordinator::new(TIMING, false);
    assert_eq!(run(&mut coordinator, 0, 0), []);
    coordinator.renew(Tick(1), SERVER_RENEWAL, &state());
    let round = Context(10_000);
    assert_eq!(run(&mut coordinator, 10_000, 10_000), [Duty::Round(round)]);
    coordinator.renew(Tick(10_500), SERVER_RENEWAL, &state());
    let mut duties = Vec::new();
    coordinator.round_over(Tick(11_000), round, &state(), &mut duties);
    assert_eq!(duties, [Duty::Acknowledge(SERVER_RENEWAL)]);
    // The second renewal came after that round began, and waits for the next round.
    assert_eq!(coordinator.waiting(), 1);
    coordinator.round_over(Tick(12_000), round, &state(), &mut duties);
    assert_eq!(duties.len(), 1);
}

#[test]
fn a_round_waits_for_a_heartbeat_except_for_a_servers_first_or_repeated_renewal() {
    let mut coordinator = Coordinator::new(TIMING, false);
    run(&mut coordinator, 0, 0);
    coordinator.renew(Tick(1), SERVER_RENEWAL, &state());
    let mut last = 10_000;
    assert_eq!(run(&mut coordinator, last, last).len(), 1);
    type Cause = fn(&mut Coordinator<()>, Tick, Renewal<()>);
    let causes: [(Cause, u64); 3] = [
        (|coordinator, _, _| coordinator.hurry(), 40_000),
        (|it, now, renewal| it.renew(now, renewal, &state()), 40_000),
        (|_, _, _| {}, TIMING.server_renewal_us),
    ];
    for (cause, after_us) in causes {
        coordinator.renew(Tick(last + 1), SERVER_RENEWAL, &state());
        coordinator.renew(Tick(last + 1), renewal(), &state());
        assert_eq!(run(&mut coordinator, last + 10_000, last + 30_000), []);
        cause(&mut coordinator, Tick(last + 30_001), SERVER_RENEWAL);
        let duties = run(&mut coordinator, last + 40_000, last + after_us);
        last += after_us;
        assert_eq!(duties, [Duty::Round(Context(last))]);
        assert_eq!(coordinator.arrived, []);
    }
}

#[test]
fn a_session_that_was_declared_dead_is_not_renewed_before_the_log_says_so() {
    let mut coordinator = Coordinator::new(TIMING, false);
    let duties = run(&mut coordinator, 0, TIMING.session_lease_us + 10_000);
    assert!(duties.iter().any(is_expire));
    let now = TIMING.session_lease_us + 20_000;
    coordinator.renew(Tick(now), renewal(), &state());
    let round = Context(now);
    assert!(run(&mut coordinator, now, now).contains(&Duty::Round(round)));
    let mut duties = Vec::new();
    coordinator.round_over(Tick(now), Context(now), &state(), &mut duties);
    assert_eq!(duties, []);
}

#[test]
fn a_leaders_pause_does_not_count_against_leases() {
    let mut coordinator = Coordinator::new(TIMING, false);
    run(&mut coordinator, 0, 100_000);
    let woken = 100_000 + TIMING.session_lease_us;
    let counted_us = 100_000 + GAP_US_MAX;
    let before = woken + TIMING.server_lease_us - counted_us;
    assert_eq!(run(&mut coordinator, woken, before), []);
    let duties = run(
        &mut coordinator,
        before + 10_000,
        woken + TIMING.session_lease_us,
    );
    assert!(duties.iter().any(is_expire));
}

#[test]
fn the_previous_leader_gets_only_the_rest_of_its_lease_unless_it_renews() {
    let (lease_us, grace_us) = (TIMING.server_lease_us, TIMING.heartbeat_us);
    for (quiet_us, asks, left_us) in [
        (0, false, lease_us),
        (250_000, false, lease_us - 250_000),
        (2 * lease_us, false, grace_us),
        (2 * lease_us, true, lease_us),
    ] {
        let mut coordinator = Coordinator::new(TIMING, false);
        coordinator.suspect(PROCESS, quiet_us, &state());
        if asks {
            coordinator.renew(Tick(0), SERVER_RENEWAL, &state());
        }
        assert!(!run(&mut coordinator, 0, left_us).iter().any(is_lost));
        let next = left_us + TIMING.tick_us;
        assert!(run(&mut coordinator, next, next).iter().any(is_lost));
        coordinator.renew(Tick(next), SERVER_RENEWAL, &state());
        assert!(coordinator.ran_out(Tick(next), &SERVER_RENEWAL));
    }
}

/// The fence's result takes a while to reach the log.
#[test]
fn a_fence_command_that_succeeded_is_not_run_again() {
    let mut state = state();
    let session = SESSION;
    expire(&mut state, session, Death::Evicted);
    let mut coordinator: Coordinator<()> = Coordinator::new(TIMING, true);
    let mut duties = Vec::new();
    coordinator.tick(Tick(0), Context(0), &state, &mut duties);
    let fences = |duties: &[Duty<()>]| duties.iter().any(|duty| matches!(duty, Duty::Fence(..)));
    assert!(fences(&duties));
    duties.clear();
    let done = FenceOutcome::Done(Fenced::Command);
    coordinator.fence_ended(Tick(5_000), session, done.clone(), &mut duties);
    for now in (10_000..2 * PROPOSE_AGAIN_US).step_by(10_000) {
        coordinator.tick(Tick(now), Context(now), &state, &mut duties);
    }
    let fenced = Duty::Propose(Command::FenceResult {
        session,
        outcome: done,
    });
    assert!(!fences(&duties));
    assert_eq!(duties.iter().filter(|duty| **duty == fenced).count(), 2);
}

#[test]
fn concurrent_fence_commands_are_limited_and_failing_ones_block_no_others() {
    let mut state = state();
    for number in 2..=1000 {
        join(&mut state, u128::from(number) + 1);
        expire(&mut state, SessionId(number), Death::Evicted);
    }
    let mut coordinator: Coordinator<()> = Coordinator::new(TIMING, true);
    let mut tried = BTreeSet::new();
    for tick in 0..1000 {
        let (now, before) = (Tick(tick * TIMING.tick_us), coordinator.fencing.len());
        coordinator.tick(now, Context(tick), &state, &mut Vec::new());
        assert!(coordinator.fencing.len() <= FENCES_MAX.min(before + FENCES_PER_TICK_MAX));
        if tick % 100 == 99 {
            for session in coordinator.fencing.clone() {
                let failed = FenceOutcome::Failed(dlm_core::cluster::Reason::lossy("no"));
                coordinator.fence_ended(now, session, failed, &mut Vec::new());
                tried.insert(session);
            }
        }
    }
    assert_eq!(tried.len(), 999);
}

/// Models a single server on a busy host: its own renewal waits until it runs again.
#[test]
fn a_starved_leader_does_not_declare_itself_lost() {
    let mut coordinator = Coordinator::new(TIMING, false);
    let slow_us = 2 * TIMING.server_lease_us;
    for tick in 0..100 {
        let now = Tick(tick * slow_us);
        let mut duties = Vec::new();
        coordinator.tick(now, Context(tick), &state(), &mut duties);
        coordinator.round_over(now, Context(tick), &state(), &mut duties);
        assert!(!duties.iter().any(is_lost), "tick {tick}");
        coordinator.renew(now, SERVER_RENEWAL, &state());
    }
}

#[test]
fn leases_end_however_slow_the_leader_is() {
    let mut coordinator = Coordinator::new(TIMING, false);
    let ticks = TIMING.session_lease_us / GAP_US_MAX;
    let mut duties = Vec::new();
    for tick in 0..ticks + 2 {
        let now = Tick(tick * TIMING.session_lease_us);
        coordinator.tick(now, Context(tick), &state(), &mut duties);
    }
    assert!(duties.iter().any(is_expire));
}

#[test]
fn a_replayer_fails_only_once_its_counts_have_stood_still_for_the_limit() {
    let (mut state, dead) = (state(), SessionId(2));
    join(&mut state, 3);
    let options = Some(ClusterOptions {
        replayed: true,
        ..ClusterOptions::default()
    });
    for session in [SESSION, dead] {
        let name = Name::lossy("locks");
        apply(
            &mut state,
            Command::OpenLockspace {
                session,
                name,
                options,
            },
        );
    }
    expire(&mut state, dead, Death::LeaseRanOut);
    let (session, outcome) = (dead, FenceOutcome::Done(Fenced::Lease));
    apply(&mut state, Command::FenceResult { session, outcome });
    let mut coordinator = Coordinator::<()>::new(
        Timing {
            replay_us_max: 1_000_000,
            ..TIMING
        },
        false,
    );
    let failed_at = (0..9_000_000).step_by(10_000).find(|&now| {
        let mut duties = Vec::new();
        coordinator.tick(Tick(now), Context(now), &state, &mut duties);
        coordinator.note_progress(dead, SESSION, [now.min(3_000_000), 0]);
        duties
            .iter()
            .any(|it| matches!(it, Duty::Propose(Command::ReplayerFailed(_))))
    });
    assert_eq!(failed_at, Some(4_010_000));
}
