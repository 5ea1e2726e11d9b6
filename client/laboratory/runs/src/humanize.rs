//! Formats numbers, durations and lists for the reports and plots of workload runs.

use std::time::{Duration, UNIX_EPOCH};

pub use dlm_admin::internal::counted;
use glockwork_common::terminal::visible;

use crate::config::Config;

/// Formats a duration with three digits: `12 us`, `3.45 ms`, `26.1 ms`, `12.3 s`, `120 s`.
pub(crate) fn span(us: u64) -> String {
    match us {
        0 => "0".into(),
        1..1_000 => format!("{us} us"),
        1_000..999_500 => format!("{} ms", three_digits(us as f64 / 1e3)),
        _ => format!("{} s", three_digits(us as f64 / 1e6)),
    }
}

/// Formats milliseconds with three digits and no unit.
pub(crate) fn ms(us: u64) -> String {
    if us == 0 {
        "0".into()
    } else {
        three_digits(us as f64 / 1e3)
    }
}

/// Formats a time in a run, to a tenth of a second.
pub(crate) fn at(us: u64) -> String {
    format!("{:.1} s", us as f64 / 1e6)
}

/// Formats a count in at most six characters: `123456`, `1.23M`, `12.3G`.
pub(crate) fn short(count: u64) -> String {
    const UNITS: [&str; 5] = ["k", "M", "G", "T", "P"];
    if count < 1_000_000 {
        return count.to_string();
    }
    let mut value = count as f64 / 1e3;
    let mut unit = 0;
    while value >= 999.5 && unit + 1 < UNITS.len() {
        value /= 1e3;
        unit += 1;
    }
    format!("{}{}", three_digits(value), UNITS[unit])
}

/// Joins names: `node1`, `node1 and node2`, `node1, node2 and node3`.
pub(crate) fn listed(names: &[String]) -> String {
    match names {
        [] => "nobody".into(),
        [one] => one.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

fn three_digits(value: f64) -> String {
    // The thresholds keep rounding from adding a fourth digit.
    if value < 9.995 {
        format!("{value:.2}")
    } else if value < 99.95 {
        format!("{value:.1}")
    } else {
        format!("{value:.0}")
    }
}

/// Describes a run's nodes, tasks, files and I/O.
pub(crate) fn workload(config: &Config) -> String {
    let file_size = config
        .file_bytes
        .map(|bytes| format!(" of {} KiB", bytes / 1024));
    format!(
        "{} with {} each, {} files{}, I/O of {} KiB, {} % reads, seed {}",
        counted(config.nodes.len() as u64, "node"),
        counted(config.tasks as u64, "task"),
        config.files,
        file_size.unwrap_or_default(),
        config.io_bytes / 1024,
        config.reads_percent,
        config.seed
    )
}

/// Truncates a text to `most` characters, the last of which is then an ellipsis.
pub(crate) fn clipped(text: &str, most: usize) -> String {
    if text.chars().count() <= most {
        return text.into();
    }
    let kept: String = text.chars().take(most - 1).collect();
    kept + "…"
}

/// Escapes line breaks and invisible characters, so that untrusted text cannot end a comment, forge a line of a report,
/// or control a terminal.
pub(crate) fn one_line(text: &str) -> String {
    let mut line = String::new();
    for each in visible(text).chars() {
        if each.is_control() && each != '\t' {
            line.extend(each.escape_default());
        } else {
            line.push(each);
        }
    }
    line
}

/// Formats a time as `2026-12-01T05:30:00Z`. Later times than the year 9999 are shown as its end.
pub(crate) fn date(unix_s: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs(unix_s.min(253_402_300_799));
    humantime::format_rfc3339_seconds(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_large_counts_are_rounded_to_three_digits() {
        for (us, text) in [
            (0, "0"),
            (999, "999 us"),
            (1_000, "1.00 ms"),
            (9_994, "9.99 ms"),
            (9_996, "10.0 ms"),
            (26_140, "26.1 ms"),
            (999_499, "999 ms"),
            (999_600, "1.00 s"),
            (12_345_678, "12.3 s"),
            (120_000_000, "120 s"),
        ] {
            assert_eq!(span(us), text);
        }
        assert_eq!((ms(0), ms(61_311)), ("0".into(), "61.3".into()));
        for (count, text) in [
            (999_999, "999999"),
            (1_000_000, "1.00M"),
            (999_600_000, "1.00G"),
            (u64::MAX, "18447P"),
        ] {
            assert_eq!(short(count), text);
        }
    }

    #[test]
    fn lists_end_with_and() {
        let names: Vec<String> = ["a", "b", "c"].map(str::to_owned).into();
        assert_eq!(listed(&names), "a, b and c");
        assert_eq!(listed(&names[..1]), "a");
        assert_eq!(
            (counted(1, "wait"), counted(2, "wait")),
            ("1 wait".into(), "2 waits".into())
        );
    }
}
