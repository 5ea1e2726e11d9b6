//! Streams a JSON array, one element per line, for `fs-node inspect tree --json`.
//!
//! The formatting matches the listings of the recorded test volumes, so that the texts can be compared: a space follows
//! each comma and colon, and non-ASCII characters are escaped.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::Serializer;
use serde_json::ser::Formatter;

/// An array that is being written.
pub(super) struct Array<'a> {
    out: &'a mut dyn Write,
    is_empty: bool,
}

impl<'a> Array<'a> {
    pub(super) fn begin(out: &'a mut dyn Write) -> io::Result<Self> {
        write!(out, "[")?;
        let is_empty = true;
        Ok(Self { out, is_empty })
    }

    /// Writes an element and flushes it, so that a reader of the output sees it at once.
    pub(super) fn push(&mut self, element: &impl Serialize) -> serde_json::Result<()> {
        let before = if self.is_empty { "\n" } else { ",\n" };
        self.is_empty = false;
        let written = self.out.write_all(before.as_bytes());
        written.map_err(serde_json::Error::io)?;
        element.serialize(&mut Serializer::with_formatter(&mut *self.out, Spaced))?;
        self.out.flush().map_err(serde_json::Error::io)
    }

    pub(super) fn end(self) -> io::Result<()> {
        writeln!(self.out, "\n]")
    }
}

struct Spaced;

fn separate<W: ?Sized + Write>(writer: &mut W, first: bool) -> io::Result<()> {
    writer.write_all(if first { b"" } else { b", " })
}

impl Formatter for Spaced {
    fn begin_array_value<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        separate(writer, first)
    }

    fn begin_object_key<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        first: bool,
    ) -> io::Result<()> {
        separate(writer, first)
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(b": ")
    }

    fn write_string_fragment<W: ?Sized + Write>(
        &mut self,
        writer: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        let mut rest = fragment;
        while let Some(at) = rest.find(|character: char| !matches!(character, ' '..='~')) {
            writer.write_all(&rest.as_bytes()[..at])?;
            let mut characters = rest[at..].chars();
            let character = characters.next().expect("the search found a character");
            for unit in character.encode_utf16(&mut [0; 2]) {
                write!(writer, "\\u{unit:04x}")?;
            }
            rest = characters.as_str();
        }
        writer.write_all(rest.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_array_is_written_line_by_line() {
        let mut out = Vec::new();
        let mut array = Array::begin(&mut out).expect("a vector");
        let elements = [
            serde_json::json!({ "a\u{7f}": [1, 2], "b": "\u{1}é€😀\"\n" }),
            3.into(),
        ];
        for element in &elements {
            array.push(element).expect("a vector");
        }
        array.end().expect("a vector");
        let text = String::from_utf8(out).expect("a text");
        let line = r#"{"a\u007f": [1, 2], "b": "\u0001\u00e9\u20ac\ud83d\ude00\"\n"}"#;
        assert_eq!(text, format!("[\n{line},\n3\n]\n"));
        let read: Vec<serde_json::Value> = serde_json::from_str(&text).expect("JSON");
        assert_eq!(read, elements);
    }
}
