//! A writer for standard error that escapes invisible characters, so that an untrusted name cannot disguise a message.

use std::io::{self, Write};

pub use dlm_core::visible;

/// Standard error, with all text escaped by [`visible`]. Each write must hold whole characters.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stderr;

impl Stderr {
    /// Writes one line. Unlike `eprintln!` it does not panic if the terminal has hung up or the reader is gone.
    pub fn line(what: impl std::fmt::Display) {
        let _ = Self.write_all(format!("{what}\n").as_bytes());
    }
}

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stderr().write_all(visible(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visible_text_stays_and_invisible_characters_are_escaped() {
        let text = "bu\u{308}ro 日本語 שלום 🔒 █ µs \\ \"\n";
        assert_eq!(visible(text), text);
        assert_eq!(visible("a\u{202e}b\u{e0001}"), r"a\u202eb\udb40\udc01");
    }

    #[test]
    fn a_json_document_keeps_its_value() {
        let all: String = ('\0'..=char::MAX).collect();
        let document = serde_json::to_string(&all).unwrap();
        let shown = visible(&document);
        let turning = ('\u{202a}'..='\u{202e}').chain('\u{2066}'..='\u{2069}');
        for mark in turning.chain(['\u{61c}', '\u{200e}', '\u{200f}', '\u{2028}', '\u{9b}']) {
            assert!(!shown.contains(mark), "{mark:?}");
        }
        assert!(serde_json::from_str::<String>(&shown).unwrap() == all);
    }
}
