//! Formats names, sizes, times and tables for the text output of the volume tools, such as `fs-node inspect`.

use std::fmt::{self, Write};
use std::io;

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
    let mut digits = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        write!(digits, "{byte:02x}").expect("writing to a string");
    }
    digits
}

/// Formats a byte count with a binary unit: `12 B`, `97.7 KiB`, `64 MiB`.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let at = (bytes.ilog2() / 10 - 1) as usize;
    let shift = 10 * (at as u32 + 1);
    let (whole, rest) = (bytes >> shift, bytes & ((1 << shift) - 1));
    // Round down, so that a size never looks larger than it is.
    match ((rest >> (shift - 10)) * 10) >> 10 {
        0 => format!("{whole} {}", UNITS[at]),
        tenth => format!("{whole}.{tenth} {}", UNITS[at]),
    }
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

/// Writes a table whose columns are as wide as their contents. A column is left-aligned if its heading starts with `<`,
/// and otherwise right-aligned.
pub(crate) fn table<const COLUMNS: usize>(
    out: &mut dyn io::Write,
    heads: [&str; COLUMNS],
    rows: &[[String; COLUMNS]],
) -> io::Result<()> {
    let title = |at: usize| heads[at].trim_start_matches('<');
    let wide = |at: usize| {
        let cells = rows.iter().map(|row| row[at].chars().count());
        cells.chain([title(at).len()]).max().unwrap_or(0)
    };
    let widths: [usize; COLUMNS] = std::array::from_fn(wide);
    let titles = std::array::from_fn(|at| title(at).to_owned());
    for row in std::iter::once(&titles).chain(rows) {
        let mut line = String::new();
        for ((cell, head), width) in row.iter().zip(heads).zip(widths) {
            if !line.is_empty() {
                line.push_str("  ");
            }
            let cell = match head.starts_with('<') {
                true => format!("{cell:<width$}"),
                false => format!("{cell:>width$}"),
            };
            line.push_str(&cell);
        }
        writeln!(out, "{}", line.trim_end())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_get_a_unit_and_round_down() {
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1 KiB"),
            (100_000, "97.6 KiB"),
            (64 << 20, "64 MiB"),
            ((1 << 30) - 1, "1023.9 MiB"),
            (u64::MAX, "15.9 EiB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }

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

    #[test]
    fn columns_are_as_wide_as_their_contents() {
        let mut out = Vec::new();
        let rows = [["1", "a", "100000"], ["12", "länger", "5"]];
        table(
            &mut out,
            ["N", "<NAME", "BLOCKS"],
            &rows.map(|row| row.map(String::from)),
        )
        .expect("writing to a vector");
        let expected = "
 N  NAME    BLOCKS
 1  a       100000
12  länger       5
";
        assert_eq!(String::from_utf8(out).expect("a text"), expected[1..]);
    }
}
