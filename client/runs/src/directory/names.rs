//! The names of run directories.

use time::OffsetDateTime;

use crate::config::Config;
use crate::run::Run;

/// Returns a name like `20261201-053000-ordered-cross-seed1`.
pub(super) fn run_name(run: &Run) -> String {
    named(&run.config, run.config.policy.name())
}

/// Returns a name like `20261201-053000-compare-cross-seed1`.
pub(super) fn comparison_name(first: &Run) -> String {
    named(&first.config, "compare")
}

fn named(config: &Config, what: &str) -> String {
    format!(
        "{}-{what}-{}-seed{}",
        stamp(config.began_unix_s),
        config.group,
        config.seed
    )
}

/// Returns the subdirectory name of each run: its policy, plus a number if an earlier run has the same policy.
pub(super) fn part_names(runs: &[Run]) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    for run in runs {
        let name = run.config.policy.name();
        let taken = |part: &String| parts.contains(part);
        let numbered = (2..).map(|number| format!("{name}-{number}"));
        let free = std::iter::once(name.to_owned())
            .chain(numbered)
            .find(|part| !taken(part));
        parts.extend(free);
    }
    parts
}

pub(super) fn stamp(unix_s: u64) -> String {
    let date = i64::try_from(unix_s)
        .ok()
        .and_then(|s| OffsetDateTime::from_unix_timestamp(s).ok());
    // Treat a time that is out of range like a clock that was never set.
    let date = date.unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (hour, minute, second) = date.to_hms();
    let (year, month, day) = (date.year(), u8::from(date.month()), date.day());
    format!("{year:04}{month:02}{day:02}-{hour:02}{minute:02}{second:02}")
}
