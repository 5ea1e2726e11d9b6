//! Parsers for flags and settings that count whole seconds or milliseconds. They take a bare number, or a duration with
//! any unit.

use std::fmt::Display;
use std::ops::RangeInclusive;

use crate::duration::{micros, parse};

/// Returns a parser for `90`, `90s` and `1.5m`.
pub fn seconds<T>(range: RangeInclusive<T>) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: Clone + Display + PartialOrd + TryFrom<u64>,
{
    move |text| count(text, 1_000_000, &range, "seconds", "10, 10s or 2m")
}

/// Returns a parser for `1500`, `1500ms` and `1.5s`.
pub fn milliseconds(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| count(text, 1_000, &range, "milliseconds", "500, 500ms or 2s")
}

fn count<T: Display + PartialOrd + TryFrom<u64>>(
    text: &str,
    unit_us: u64,
    range: &RangeInclusive<T>,
    unit: &str,
    examples: &str,
) -> Result<T, String> {
    let with_unit = || {
        let us = micros(parse(text).ok()?);
        us.is_multiple_of(unit_us).then_some(us / unit_us)
    };
    let number = text.parse().ok().or_else(with_unit);
    let number = number.and_then(|number| T::try_from(number).ok());
    let (min, max) = (range.start(), range.end());
    number
        .filter(|number| range.contains(number))
        .ok_or_else(|| format!("give whole {unit} from {min} to {max}, written like {examples}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_number_has_the_flags_own_unit() {
        for text in ["90", "90s", "90S", "1.5m", "90000ms"] {
            assert_eq!(seconds(1..=100_u32)(text), Ok(90), "{text}");
        }
        for text in ["1500", "1500ms", "1.5s"] {
            assert_eq!(milliseconds(0..=2000)(text), Ok(1500), "{text}");
        }
    }

    #[test]
    fn nothing_is_rounded_or_cut_to_fit() {
        let too_long = ["4294967296", "99999999999999999999h"];
        for text in ["", "0", "0s", "-1", "1.5", "1500ms", "1x"]
            .iter()
            .chain(&too_long)
        {
            assert!(seconds(1..=u32::MAX)(text).is_err(), "{text}");
        }
    }
}
