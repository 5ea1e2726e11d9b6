//! Durations as people write them: a number, which may have a fraction, and a unit (`500ms`, `1.5s`, `2m`).
//!
//! Callers word their own error messages.

use std::time::Duration;

/// The units and their lengths in microseconds, largest first.
pub const UNITS: [(&str, u64); 5] = [
    ("h", 3_600_000_000),
    ("m", 60_000_000),
    ("s", 1_000_000),
    ("ms", 1_000),
    ("us", 1),
];

/// Parses a duration in `h`, `m`, `s` or `ms`. Returns `None` if the text is malformed or overflows.
#[must_use]
pub fn parse(text: &str) -> Option<Duration> {
    Duration::try_from_secs_f64(microseconds(text, 1_000)? / 1e6).ok()
}

/// Parses a duration in any of [`UNITS`] and rounds it to microseconds. Saturates on overflow.
#[must_use]
pub fn parse_us(text: &str) -> Option<u64> {
    Some(microseconds(text, 1)?.round() as u64)
}

fn microseconds(text: &str, unit_us_min: u64) -> Option<f64> {
    let unit_start = text.find(|each: char| !each.is_ascii_digit() && each != '.')?;
    let (number, unit) = text.split_at(unit_start);
    let (_, unit_us) = UNITS
        .into_iter()
        .find(|&(name, us)| name == unit && us >= unit_us_min)?;
    Some(number.parse::<f64>().ok()? * unit_us as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_a_number_and_a_unit() {
        for (text, ms) in [("500ms", 500), ("1.5s", 1500), ("2m", 120_000), ("0h", 0)] {
            assert_eq!(parse(text), Some(Duration::from_millis(ms)), "{text}");
            assert_eq!(parse_us(text), Some(ms * 1000), "{text}");
        }
        for text in ["", "5", "s", "5 s", "-5s", "5d", "1e3s", ".", ".s"] {
            assert_eq!((parse(text), parse_us(text)), (None, None), "{text}");
        }
    }

    #[test]
    fn only_parse_us_takes_microseconds_and_saturates() {
        for (text, us) in [("1.6us", 2), ("99999999999999999999h", u64::MAX)] {
            assert_eq!((parse(text), parse_us(text)), (None, Some(us)), "{text}");
        }
    }
}
