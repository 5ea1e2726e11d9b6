//! The report for a failed simulator run: the seed, the property, the last events (*facts*), and how to repeat it.

use std::fmt::Write;

use crate::checkers::{History, Violation};
use crate::{Process, World};

/// The environment variable that selects the seeds.
pub const SEED: &str = "GLOCKWORK_SEED";

/// The environment variable that turns on verbose output.
pub(crate) const LOUD: &str = "GLOCKWORK_LOUD";

/// The maximum number of facts in a report.
const FACTS_MAX: usize = 30;

/// Formats the report for a failed run. `test` is the test's name, as a filter for `cargo test -p glockwork-sim`.
#[must_use]
pub fn report(seed: u64, test: &str, violation: &Violation, history: &History) -> String {
    let mut text = format!("seed {seed}: {violation}\n");
    text.push_str("the last that happened (microseconds, process, fact):\n");
    for entry in history.last_about(violation.at, violation.resource.as_deref(), FACTS_MAX) {
        let (at, by) = (entry.at.0, entry.by.0);
        let _ = writeln!(text, "  {at:>12} {by:>3} {:?}", entry.fact);
    }
    text + &repeat_command(seed, test)
}

/// Returns the seeds in `GLOCKWORK_SEED` (`7` or `100..200`), or the first `count` if it is unset.
///
/// # Panics
/// If the variable is malformed.
pub fn seeds(count: u64) -> std::ops::Range<u64> {
    std::env::var(SEED).map_or(0..count, |text| {
        let parsed = parse(&text);
        parsed.unwrap_or_else(|| panic!("{SEED} is `7` or `100..200`, and not `{text}`"))
    })
}

fn parse(text: &str) -> Option<std::ops::Range<u64>> {
    if let Some((first, end)) = text.split_once("..") {
        return Some(first.parse().ok()?..end.parse().ok()?);
    }
    let one: u64 = text.parse().ok()?;
    Some(one..one + 1)
}

/// Returns whether verbose output is on.
#[must_use]
pub fn loud() -> bool {
    std::env::var_os(LOUD).is_some()
}

/// Formats the command that repeats a seed.
fn repeat_command(seed: u64, test: &str) -> String {
    format!(
        "run it again: {SEED}={seed} {LOUD}=1 cargo test -p glockwork-sim {test} -- --nocapture"
    )
}

/// Calls `run`, and prints the seed if it panics.
pub fn attempt<T>(seed: u64, test: &str, run: impl FnOnce() -> T) -> T {
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run));
    result.unwrap_or_else(|panic| {
        eprintln!("seed {seed} panics; {}", repeat_command(seed, test));
        std::panic::resume_unwind(panic)
    })
}

/// Works like [`attempt`], and panics with a report if the run violates a property.
pub fn assert_passes<T, P: Process>(
    seed: u64,
    test: &str,
    run: impl FnOnce() -> Result<T, (Violation, Box<World<P>>)>,
) -> T {
    attempt(seed, test, run).unwrap_or_else(|(violation, world)| {
        panic!("{}", report(seed, test, &violation, &world.history))
    })
}

#[cfg(test)]
mod tests {
    use dlm_core::Tick;

    use super::*;
    use crate::ProcessId;
    use crate::checkers::Fact;

    #[test]
    fn seeds_are_one_or_a_range() {
        let parsed = [parse("7"), parse("100..200"), parse("x"), parse("1..")];
        assert_eq!(parsed, [Some(7..8), Some(100..200), None, None]);
    }

    #[test]
    fn a_report_names_the_seed_property_facts_and_command_to_repeat() {
        let mut history = History::default();
        history.push(Tick(7), ProcessId(2), Fact::Healed);
        history.push(Tick(10), ProcessId(2), Fact::TablesRead);
        let violation = Violation::new("tokens", Tick(9), None, "too small".to_owned());
        let text = report(41, "some_test", &violation, &history);
        for part in [
            "seed 41: tokens: too small",
            "Healed",
            "GLOCKWORK_SEED=41",
            "some_test",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert!(
            !text.contains("TablesRead"),
            "later facts are left out: {text}"
        );
    }
}
