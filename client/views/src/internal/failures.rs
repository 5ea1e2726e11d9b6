//! The recovery of dead sessions as a list of dated steps, merged from the replies of several lock servers.
//!
//! Each server dates a step by the time at which it applied the step's Raft log entry. A server that lags or is cut off
//! applies the entry late, and a slow reply makes a step seem later still. No server can date a step too early, so the
//! earliest of all reported times is the best one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use glockwork_proto::wire::{FencedBy, ListFailuresReply, SessionFailure};

use crate::cluster::death;

/// The steps in the recovery of a dead session, in their usual order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Death,
    Fence,
    /// Another node is told to replay the session's journal.
    Replay,
    Release,
    Rejoin,
}

/// A dead session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub name: String,
    /// The time of each step so far, and a description that does not name the session.
    pub steps: BTreeMap<Step, (Instant, String)>,
}

/// Dead sessions, by their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failures(pub BTreeMap<u64, Failure>);

impl Failures {
    /// Adds a server's reply, which has arrived at the time `received`.
    pub fn merge(&mut self, reply: ListFailuresReply, received: Instant) {
        for reported in reply.failures {
            let known = self.0.entry(reported.session).or_insert_with(|| Failure {
                name: reported.name.clone(),
                steps: BTreeMap::new(),
            });
            for (step, age_us, text) in steps(&reported) {
                let Some(at) =
                    age_us.and_then(|us| received.checked_sub(Duration::from_micros(us)))
                else {
                    continue;
                };
                // If a replaying node dies, the replay is assigned again. The later assignment then counts.
                let is_better = |(before, said): &(Instant, String)| match step {
                    Step::Replay if *said != text => at > *before,
                    _ => at < *before,
                };
                if known.steps.get(&step).is_none_or(is_better) {
                    known.steps.insert(step, (at, text));
                }
            }
        }
    }
}

fn steps(failure: &SessionFailure) -> [(Step, Option<u64>, String); 5] {
    let fence = match failure.fenced_by() {
        FencedBy::Command => "fenced by the fence command",
        FencedBy::Lease => "fenced by the expiry of its lease",
        FencedBy::Operator => "fenced, as an operator has confirmed",
        FencedBy::Attested => "fenced, as its successor has attested",
        FencedBy::Unspecified => "fenced",
    };
    let release = match failure.replay_age_us {
        Some(_) => "journal replayed, and locks released",
        None => "locks released",
    };
    [
        (
            Step::Death,
            Some(failure.died_age_us),
            format!("declared dead: {}", death(failure.cause())),
        ),
        (Step::Fence, failure.fenced_age_us, fence.into()),
        (
            Step::Replay,
            failure.replay_age_us,
            format!("{} begins to replay its journal", failure.replayer),
        ),
        (Step::Release, failure.released_age_us, release.into()),
        (
            Step::Rejoin,
            failure.rejoined_age_us,
            format!("joined again, as session {}", failure.successor),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(died_age_us: u64, replay: Option<(&str, u64)>) -> ListFailuresReply {
        let (mut reply, mut failure) = (ListFailuresReply::default(), SessionFailure::default());
        (failure.session, failure.died_age_us) = (7, died_age_us);
        if let Some((by, age_us)) = replay {
            (failure.replayer, failure.replay_age_us) = (by.into(), Some(age_us));
        }
        reply.failures.push(failure);
        reply
    }

    #[test]
    fn the_earliest_time_and_the_latest_replayer_count_in_any_order() {
        let now = Instant::now() + Duration::from_secs(1);
        let replies = [
            reply(900, Some(("first", 800))),
            reply(100, None),
            reply(850, Some(("second", 300))),
        ];
        for start in 0..replies.len() {
            let mut failures = Failures::default();
            for one in replies.iter().cycle().skip(start).take(replies.len()) {
                failures.merge(one.clone(), now);
            }
            let steps = &failures.0[&7].steps;
            assert_eq!(now - steps[&Step::Death].0, Duration::from_micros(900));
            assert!(steps[&Step::Replay].1.starts_with("second "));
            assert_eq!(steps.len(), 2);
        }
    }
}
