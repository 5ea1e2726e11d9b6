//! How many seeds and cases a random test tries.
//!
//! By default, few enough for a first try. `GLOCKWORK_THOROUGH=1` asks for more, and `GLOCKWORK_LONG=1` for many more.

use std::env;

use proptest::test_runner::Config;

fn is_set(variable: &str) -> bool {
    env::var_os(variable).is_some_and(|value| !value.is_empty() && value != "0")
}

/// Returns whether a test may take minutes or an hour.
#[must_use]
pub fn is_long() -> bool {
    is_set("GLOCKWORK_LONG")
}

/// Returns whether a test may take a minute. A long run is thorough too.
#[must_use]
pub fn is_thorough() -> bool {
    is_set("GLOCKWORK_THOROUGH") || is_long()
}

/// Picks the amount of work for this run.
#[must_use]
pub fn pick<T>(quick: T, thorough: T, long: T) -> T {
    match (is_thorough(), is_long()) {
        (false, _) => quick,
        (true, false) => thorough,
        (true, true) => long,
    }
}

/// Returns all cases in a thorough run, and a fifth of them in a quick one.
pub fn sample<T>(cases: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    cases.into_iter().step_by(pick(5, 1, 1))
}

/// Configures a property test for `thorough` cases: a quarter of them in a quick run, twenty times as many in a long one.
#[must_use]
pub fn cases(thorough: u32) -> Config {
    Config::with_cases(pick(thorough.div_ceil(4), thorough, thorough * 20))
}
