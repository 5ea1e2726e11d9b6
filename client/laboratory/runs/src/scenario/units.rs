//! Parses and formats the durations and sizes in *scenario* files (a workload's settings and fault schedule).

use glockwork_common::{duration, size};

/// Reads `500ms`, `5s`, `2m` or `1h` as microseconds; the number may have a fraction.
pub(super) fn parse_time(text: &str) -> Result<u64, String> {
    let wrong = || {
        format!("`{text}` is not a duration: give a number with a unit, such as 500ms, 5s or 2m")
    };
    duration::parse(text)
        .map(duration::micros)
        .map_err(|_| wrong())
}

/// Formats a duration so that [`parse_time`] reads it back exactly.
pub(super) fn format_time(us: u64) -> String {
    duration::exact(us)
}

/// Reads `32k`, `1m` or a plain number.
pub(super) fn parse_bytes(text: &str) -> Result<u64, String> {
    size::bytes(text).map_err(|_| format!("`{text}` is not a size: give one such as 32k or 1m"))
}

/// Formats a size so that [`parse_bytes`] reads it back exactly.
pub(super) fn format_bytes(bytes: u64) -> String {
    match bytes {
        bytes if bytes > 0 && bytes.is_multiple_of(1 << 20) => format!("{}m", bytes >> 20),
        bytes if bytes > 0 && bytes.is_multiple_of(1 << 10) => format!("{}k", bytes >> 10),
        bytes => bytes.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn malformed_durations_and_sizes_are_rejected() {
        assert_eq!(parse_time("1.5s"), Ok(1_500_000));
        assert_eq!(parse_time("200ms"), Ok(200_000));
        assert_eq!(parse_bytes("32k"), Ok(32_768));
        for wrong in ["", "5", "s", "-5s", "1e3s", "."] {
            assert!(parse_time(wrong).is_err(), "{wrong}");
        }
        for wrong in ["", "k", "-1k", "1x", "99999999999999999999m"] {
            assert!(parse_bytes(wrong).is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn durations_and_sizes_round_trip(us in 0_u64..1 << 50, number in 0_u64..1 << 50) {
            prop_assert_eq!(parse_time(&format_time(us)), Ok(us));
            prop_assert_eq!(parse_bytes(&format_bytes(number)), Ok(number));
        }
    }
}
