//! Reads the small text files that people write (settings and test scenarios), and diagnoses encoding mistakes in them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Why a file cannot be read as text.
#[derive(Debug)]
pub enum Unreadable {
    /// Opening or reading failed.
    Io(io::Error),
    /// It has more bytes than allowed.
    TooLong,
    /// It is in another encoding; [`NOT_UTF8`] tells the user.
    NotUtf8 {
        /// The first line that is not UTF-8, counted from 1.
        line: usize,
    },
}

/// The message for [`Unreadable::NotUtf8`].
pub const NOT_UTF8: &str =
    "this line is not UTF-8 (UTF-16 or Latin-1, perhaps); save the file as UTF-8";

/// Reads a file or a pipe, and converts all line endings to line feeds.
///
/// # Errors
/// See [`Unreadable`].
pub fn read(path: &Path, bytes_max: u64) -> Result<String, Unreadable> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes));
    if read.map_err(Unreadable::Io)? as u64 > bytes_max {
        return Err(Unreadable::TooLong);
    }
    decode(&bytes)
}

fn decode(bytes: &[u8]) -> Result<String, Unreadable> {
    let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    // UTF-16 without a byte order mark is valid UTF-8, with a zero beside each letter.
    let valid = valid.split('\0').next().unwrap_or_default();
    let text = valid.replace("\r\n", "\n").replace('\r', "\n");
    if valid.len() < bytes.len() {
        let line = text.split('\n').count();
        return Err(Unreadable::NotUtf8 { line });
    }
    Ok(text)
}

/// Checks the line at which a parser failed for artefacts of pasting from a word processor or a web page, and describes
/// any that it finds. The parser's own message is misleading in that case, because the line looks right.
#[must_use]
pub fn pasted(text: &str, offset: usize) -> Option<String> {
    let start = text.get(..offset)?.rfind('\n').map_or(0, |end| end + 1);
    let line = text[start..].split(['\n', '#']).next()?;
    if line.starts_with("```") {
        return Some("this line is Markdown; remove it".into());
    }
    line.chars().find_map(|each| {
        let (what, remedy) = match each {
            '\u{2018}'..='\u{201f}' => ("a typographic quote", "write \" instead"),
            '\u{2010}'..='\u{2015}' => ("a typographic dash", "write - instead"),
            '\u{200b}'..='\u{200f}' => ("an invisible character", "remove it"),
            _ if each.is_whitespace() && !each.is_ascii() => {
                ("a special space", "write a plain one")
            }
            _ => return None,
        };
        Some(format!(
            "this line has {what} (U+{:04X}); {remedy}",
            u32::from(each)
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ends_are_read_and_other_encodings_are_named_with_their_line() {
        assert_eq!(decode(b"a\r\nb\rc\n").unwrap(), "a\nb\nc\n");
        for (bytes, expected) in [(&b"a\r\nb\xfcro"[..], 2), (b"\xff\xfea\0", 1), (b"a\0", 1)] {
            assert!(matches!(decode(bytes), Err(Unreadable::NotUtf8 { line }) if line == expected));
        }
        assert!(matches!(
            read(Path::new("/dev/zero"), 9),
            Err(Unreadable::TooLong)
        ));
    }

    #[test]
    fn pasted_lookalike_characters_are_reported() {
        let text = "a = # \u{201c}\nb =\u{a0}1\n";
        assert_eq!(pasted(text, 3), None);
        assert!(pasted(text, 11).unwrap().contains("U+00A0"));
    }
}
