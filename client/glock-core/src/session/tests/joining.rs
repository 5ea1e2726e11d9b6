//! Tests of a session's first lease, which the cluster does not renew for a repeated `Join`. `TestClient` drives the
//! session; `at` and `tick` set its clock in milliseconds.
//!
//! Run one seed again with `GLOCKWORK_SEED=17 cargo test -p glock-core --lib session::tests::joining`.

use glockwork_testing::seeds;

use super::cluster::Rng;
use super::*;
use dlm_core::cluster::CommandRefusal;

const fn is_join(call: &Call) -> bool {
    matches!(call, Call::Join { .. })
}

fn has_joined(client: &TestClient) -> bool {
    let joined = |output: &Output| matches!(output, Output::Joined { .. });
    client.out.iter().any(joined)
}

/// The default lease as the client counts it: 5 s, minus the safety margin and the clock drift.
const HELD_US: u64 = 5_000_000 - 500_000 - 5_000;

/// The cluster may have executed the first `Join`, and its answer may have been lost.
#[test]
fn a_lease_is_counted_from_the_first_join() {
    let mut client = TestClient::new();
    client.tick(500);
    client.tick(520);
    client.at(600).joined();
    assert!(has_joined(&client));
    assert_eq!(client.session.lease_ends(), Some(Tick(HELD_US)));
    assert_eq!(client.session.wake_at(), Some(Tick(1_000_000)));
}

#[test]
fn a_session_whose_first_join_is_long_ago_waits_for_a_keepalive() {
    let mut client = TestClient::new();
    let (call, _) = client.call(is_join);
    client.at(500).answer(call, CallAnswer::Failed);
    client.tick(4900).joined();
    assert!(!has_joined(&client));
    assert_eq!(client.session.phase(), SessionPhase::Joining);
    assert_eq!(client.session.lease_ends(), None);
    let call = client.keepalive();
    client.input(open_space(1));
    let failed = Outcome::Failed(Failure::NotJoined);
    assert_eq!(client.answers(), vec![(1, failed)]);
    client.at(5100).answer(call, alive(10));
    assert!(has_joined(&client));
    assert_eq!(client.session.lease_ends(), Some(Tick(4_900_000 + HELD_US)));
}

#[test]
fn a_session_declared_dead_while_joining_never_becomes_live() {
    let mut client = TestClient::new();
    let (call, _) = client.call(is_join);
    client.at(500).answer(call, CallAnswer::Failed);
    client.tick(4900).joined();
    let call = client.keepalive();
    let why = CommandRefusal::SessionDead;
    client.answer(call, CallAnswer::Refused(why.clone()));
    let why = Loss::Join(why);
    assert_eq!(client.out, vec![Output::Lost { why }]);
}

/// A model of the leader and its network. Calls and answers are delayed, reordered or lost.
struct Leader {
    rng: Rng,
    /// When the leader may declare the session dead.
    expires: Option<Tick>,
    calls: Vec<(CallId, Call)>,
    answers: Vec<(CallId, CallAnswer)>,
}

impl Leader {
    fn execute(&mut self, now: Tick, asked: &Call) -> CallAnswer {
        let dead = self.expires.is_some_and(|expires| now >= expires);
        let expires = Timing::DEFAULT.session_expires(now);
        match asked {
            Call::Join { .. } | Call::KeepAlive { .. } if dead => {
                CallAnswer::Refused(CommandRefusal::SessionDead)
            }
            Call::Join { .. } => {
                self.expires.get_or_insert(expires);
                joined()
            }
            Call::KeepAlive { .. } => {
                self.expires = Some(expires);
                alive(10)
            }
            _ => CallAnswer::Failed,
        }
    }

    /// Delivers a random call or answer, or a clock tick. On average, one in `lose_every` messages is lost.
    fn random_step(&mut self, now: Tick, session: &mut Session, lose_every: u64) {
        let mut out = Vec::new();
        let rng = &mut self.rng;
        let (calls, answers) = (self.calls.len() as u64, self.answers.len() as u64);
        match rng.below(3) {
            0 if calls > 0 => {
                let (call, asked) = self.calls.swap_remove(rng.below(calls) as usize);
                if !self.rng.one_in(lose_every) {
                    let answer = self.execute(now, &asked);
                    if !self.rng.one_in(lose_every) {
                        self.answers.push((call, answer));
                    }
                }
            }
            1 if answers > 0 => {
                let at = rng.below(answers) as usize;
                let (call, answer) = self.answers.swap_remove(at);
                session.step(now, Input::Answered { call, answer }, &mut out);
            }
            _ => session.step(now, Input::Clock, &mut out),
        }
        for output in out {
            if let Output::Call { call, request, .. } = output {
                self.calls.push((call, *request));
            }
        }
    }
}

/// Runs one seed. Returns whether the session began, and whether that was more than a lease after its first `Join`.
fn run(seed: u64) -> (bool, bool) {
    let mut leader = Leader {
        rng: Rng(seed * 2 + 1),
        expires: None,
        calls: Vec::new(),
        answers: Vec::new(),
    };
    let mut now = Tick(0);
    let mut session = Session::new(now, config(seed));
    let (mut began, mut late) = (false, false);
    let lose_every = 1 + leader.rng.below(4);
    for _ in 0..400 {
        now = now.plus(leader.rng.below(150_000));
        // The network improves after 6 s. Otherwise a run that loses every message would never join.
        let lose_every = if now < Tick(6_000_000) {
            lose_every
        } else {
            20
        };
        leader.random_step(now, &mut session, lose_every);
        if let (SessionPhase::Live, Some(ends)) = (session.phase(), session.lease_ends()) {
            late |= !began && now > Tick(5_000_000);
            began = true;
            let expires = leader.expires.expect("the session has joined");
            assert!(
                ends < expires,
                "lease ends at {ends:?}, dead at {expires:?}"
            );
        }
    }
    (began, late)
}

#[test]
fn session_never_outlives_its_lease_at_the_cluster_despite_repeated_joins() {
    let mut sums = [0; 2];
    for seed in seeds::given().unwrap_or(1..401) {
        std::println!("GLOCKWORK_SEED={seed}");
        let (began, late) = run(seed);
        sums[0] += u64::from(began);
        sums[1] += u64::from(late);
    }
    std::println!("sessions that began, and late: {sums:?}");
    assert!(
        seeds::given().is_some() || (sums[0] > 200 && sums[1] > 20),
        "{sums:?}"
    );
}
