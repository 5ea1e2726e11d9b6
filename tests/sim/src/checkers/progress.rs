//! Checks that after all faults of a simulated run end (it is *healed*), every request is answered within a bound,
//! whether it was made before or after. Sessions that have ended need no answer. If the faults never end, the same is
//! asked for the clients that reach a healthy majority.
//!
//! The bound must allow for the time that the run's clients hold their locks.

use dlm_core::Tick;

use super::forgotten::{Unanswered, track};
use super::{ClientId, Fact, History, Lock, Violation};

const PROPERTY: &str = "progress";

/// Checks a run that lasted until `until`, allowing `bound_us` for each answer.
///
/// # Errors
/// Reports the first late or missing answer, or a run whose faults never ended.
pub fn check(history: &History, until: Tick, bound_us: u64) -> Result<(), Violation> {
    let mut healed = history.entries().iter();
    let healed = healed.find(|entry| entry.fact == Fact::Healed);
    let Some(healed) = healed.map(|entry| entry.at) else {
        let text = "the run was never healed".to_owned();
        return Err(Violation::new(PROPERTY, until, None, text));
    };
    check_answers(
        history,
        until,
        |asked| asked.max(healed).plus(bound_us),
        |_| true,
    )
}

/// Checks the healthy clients of a run whose faults never end.
///
/// # Errors
/// Reports the first late or missing answer.
pub(crate) fn check_during(
    history: &History,
    until: Tick,
    bound_us: u64,
    is_healthy: impl Fn(ClientId) -> bool,
) -> Result<(), Violation> {
    let counts = |fact: &Fact| match fact {
        Fact::Asked { lock, .. } => is_healthy(lock.client),
        // A glock's task waits for many requests in a row, and the bound is for each.
        Fact::Called { client, what, .. } => {
            is_healthy(*client) && !what.starts_with("holds glock")
        }
        _ => true,
    };
    check_answers(history, until, |asked| asked.plus(bound_us), counts)
}

fn check_answers(
    history: &History,
    until: Tick,
    due: impl Fn(Tick) -> Tick,
    counts: impl Fn(&Fact) -> bool,
) -> Result<(), Violation> {
    let violation = |at, lock: Option<Lock>, text| {
        let resource = lock.and_then(|lock| history.resource(lock));
        Violation::new(PROPERTY, at, resource, text)
    };
    let mut unanswered = Unanswered::new();
    for entry in history.entries().iter().filter(|it| counts(&it.fact)) {
        let Some((asked, lock)) = track(&mut unanswered, entry.at, &entry.fact) else {
            continue;
        };
        if entry.at > due(asked) {
            let late_us = entry.at.since(due(asked));
            let text = format!("asked at {}, answered {late_us} us too late", asked.0);
            return Err(violation(entry.at, lock, text));
        }
    }
    for ((client, ticket), (asked, lock)) in unanswered {
        if until > due(asked) {
            let text = format!("{client:?} asked {ticket:?} at {} and waits still", asked.0);
            return Err(violation(until, lock, text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dlm_core::Mode;

    use super::super::tests::Story;
    use super::*;

    const BOUND_US: u64 = 1_000;

    #[test]
    fn an_answer_is_due_within_the_bound_after_healing() {
        for (after_us, good) in [(900, true), (1_100, false)] {
            let mut story = Story::new();
            let one = story.request(1, Mode::Ex);
            story.now = story.now.plus(50_000);
            story.fact(Fact::Healed);
            story.now = story.now.plus(after_us);
            let mut waits = story.clone();
            story.end(1, one, Mode::Ex, 1);
            let check = |story: &Story| check(&story.history, story.now, BOUND_US);
            assert_eq!(check(&story).is_ok(), good, "answered after {after_us}");
            assert_eq!(check(&waits).is_ok(), good, "not answered after {after_us}");
            waits.died(1);
            assert_eq!(check(&waits), Ok(()), "nobody waits");
        }
    }

    #[test]
    fn a_run_that_is_never_healed_proves_nothing() {
        let story = Story::new();
        assert!(check(&story.history, story.now, BOUND_US).is_err());
    }
}
