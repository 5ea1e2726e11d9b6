//! Formats names, counts and times for the text output of the volume tools, such as `fs-node inspect`.

use std::fmt::{self, Write};
use std::io;

use data_encoding::HEXLOWER;
use fs_core::gfs2::disk::Time;
use serde::Serialize;
use time::OffsetDateTime;

/// Displays arbitrary bytes, with escapes for unprintable characters and invalid UTF-8.
pub(super) struct Escaped<'a>(pub(super) &'a [u8]);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.0.utf8_chunks() {
            for character in chunk.valid().chars() {
                match character {
                    '"' | '\'' => f.write_char(character)?,
                    _ => write!(f, "{}", character.escape_debug())?,
                }
            }
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        Ok(())
    }
}

/// Formats bytes as hexadecimal digits.
pub(crate) fn hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes)
}

/// Formats a number with thousands separators.
pub(crate) fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.char_indices() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a timestamp as a UTC date, or as seconds since 1970 if it is outside the calendar's range.
pub(super) fn timestamp(time: Time) -> String {
    let Time {
        seconds,
        nanoseconds,
    } = time;
    let Ok(date) = OffsetDateTime::from_unix_timestamp(seconds) else {
        return format!("{seconds}.{nanoseconds:09} s since 1970");
    };
    let (year, month, day) = date.to_calendar_date();
    let (hour, minute, second) = date.to_hms();
    let month = u8::from(month);
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{nanoseconds:09} UTC")
}

/// Formats a volume's lock protocol and, if it has one, its lock table.
pub(crate) fn lock_settings(protocol: &str, table: &str) -> String {
    match table {
        "" => protocol.into(),
        _ => format!("{protocol}, table {table}"),
    }
}

/// Writes a value as indented JSON, and a newline.
pub(crate) fn write_json(out: &mut dyn io::Write, value: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer_pretty(&mut *out, value)?;
    writeln!(out)
}

/// Writes a line with a label and a value. The values of consecutive lines are aligned.
pub(crate) fn field(
    out: &mut dyn io::Write,
    name: &str,
    value: impl fmt::Display,
) -> io::Result<()> {
    writeln!(out, "{name:<14}{value}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_have_thousands_separators() {
        for (number, text) in [
            (0, "0"),
            (999, "999"),
            (1000, "1,000"),
            (1 << 20, "1,048,576"),
        ] {
            assert_eq!(count(number), text);
        }
    }

    #[test]
    fn control_characters_and_invalid_utf8_are_escaped() {
        let shown = Escaped(b"a \"b\"\x1b[2J\n\xff caf\xc3\xa9").to_string();
        assert_eq!(shown, "a \"b\"\\u{1b}[2J\\n\\xff café");
    }

    #[test]
    fn timestamps_are_dates_unless_out_of_range() {
        let time = |seconds, nanoseconds| Time {
            seconds,
            nanoseconds,
        };
        assert_eq!(timestamp(time(0, 7)), "1970-01-01 00:00:00.000000007 UTC");
        assert_eq!(timestamp(time(-1, 0)), "1969-12-31 23:59:59.000000000 UTC");
        let last = timestamp(time(i64::MAX, 0));
        assert_eq!(last, "9223372036854775807.000000000 s since 1970");
    }
}
