//! Durations as people write and read them, such as `500ms`, `1.5s` and `2m`.

use std::time::Duration;

/// Parses a number with a unit.
///
/// # Errors
/// One line that describes a valid duration.
pub fn parse(text: &str) -> Result<Duration, &'static str> {
    // humantime reads `M` as months, which nobody means here.
    humantime::parse_duration(&text.to_ascii_lowercase())
        .map_err(|_| "give a number with a unit: 500ms, 5s, 2m or 1h")
}

/// Parses a duration of at most `us_max` microseconds.
///
/// # Errors
/// One line that describes a valid duration.
pub fn parse_at_most(text: &str, us_max: u64) -> Result<Duration, String> {
    let time = parse(text)?;
    if micros(time) > us_max {
        return Err(format!("give at most {}", exact(us_max)));
    }
    Ok(time)
}

/// Converts to microseconds, saturating.
#[must_use]
pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Formats microseconds so that [`parse`] reads them back exactly.
#[must_use]
pub fn exact(us: u64) -> String {
    humantime::format_duration(Duration::from_micros(us)).to_string()
}

/// Formats microseconds with one unit, for a table or a message: `310 ms`, `4.3 s`, `12 min`, `5 h` or `3 d`.
#[must_use]
pub fn brief(us: u64) -> String {
    const SECOND: u64 = 1_000_000;
    match us / SECOND {
        0 => format!("{} ms", us / 1000),
        1..100 => format!("{:.1} s", us as f64 / SECOND as f64),
        s @ 100..6000 => format!("{} min", s / 60),
        s @ 6000..172_800 => format!("{} h", s / 3600),
        s => format!("{} d", s / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_a_number_and_a_unit() {
        for (text, ms) in [
            ("500ms", 500),
            ("1.5s", 1500),
            ("2m", 120_000),
            ("2M", 120_000),
            ("0.5h", 1_800_000),
            ("0h", 0),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
            assert_eq!(parse(&exact(ms * 1000)), parse(text));
        }
        for text in [
            "",
            "5",
            "s",
            "-5s",
            "1e3s",
            ".",
            ".s",
            "99999999999999999999h",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_are_short() {
        for (us, text) in [
            (310_400, "310 ms"),
            (4_260_000, "4.3 s"),
            (150_000_000, "2 min"),
            (7_300_000_000, "2 h"),
            (200_000_000_000, "2 d"),
        ] {
            assert_eq!(brief(us), text);
        }
    }
}
