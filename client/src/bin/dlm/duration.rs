//! Parses the durations on the command line of `dlm`, and converts them to microseconds.

use std::time::Duration;

const NO_DURATION: &str = "give a number with a unit: 500ms, 5s, 2m or 1h";

/// Parses `500ms`, `5s`, `2m` or `1h`. The number may have a fraction.
pub(crate) fn parse(text: &str) -> Result<Duration, &'static str> {
    glockwork_views::duration::parse(text).ok_or(NO_DURATION)
}

/// Parses the delay of an injected fault. The message assumes that `us_max` is a minute.
pub(crate) fn parse_delay(text: &str, us_max: u64) -> Result<Duration, &'static str> {
    let delay = parse(text)?;
    let fits = delay <= Duration::from_micros(us_max);
    fits.then_some(delay).ok_or("give at most 1m")
}

/// Converts to microseconds, saturating.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_needs_a_number_and_a_unit() {
        for (text, ms) in [
            ("500ms", 500),
            ("5s", 5000),
            ("1.5s", 1500),
            ("2m", 120_000),
            ("1h", 3_600_000),
            ("0s", 0),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in [
            "",
            "5",
            "s",
            "5 s",
            "-5s",
            "5d",
            "1e3s",
            "99999999999999999999h",
            ".",
        ] {
            assert_eq!(parse(text), Err(NO_DURATION), "{text}");
        }
    }
}
