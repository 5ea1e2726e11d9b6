//! A PEM reader that tolerates the changes that editors, shells and web pages make to a file.
//!
//! The reader in rustls reports no line numbers. It also silently skips a block whose BEGIN marker is preceded by
//! anything on its line, such as a byte order mark, an indent, or the end of the previous block. So this module finds
//! the blocks, and rustls only decodes them.

use std::io;

use rustls::pki_types::pem::{self, PemObject};

use super::TlsWhy;

const DASHES: &str = "-----";
const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";

/// The contents between a BEGIN marker and its END marker.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Block {
    /// The line of the BEGIN marker, counted from 1.
    pub(super) line: usize,
    pub(super) label: String,
    base64: String,
}

impl Block {
    /// Formats the block in the form that rustls reads.
    pub(super) fn text(&self) -> String {
        let Self { label, base64, .. } = self;
        format!("{BEGIN}{label}{DASHES}\n{base64}\n{END}{label}{DASHES}\n")
    }

    pub(super) fn decode<T: PemObject>(&self) -> Result<T, TlsWhy> {
        T::from_pem_slice(self.text().as_bytes()).map_err(|_| self.damaged())
    }

    pub(super) fn damaged(&self) -> TlsWhy {
        let why = format!(
            "the {} that begins here is damaged; copy it again",
            self.label
        );
        wrong(self.line, &why)
    }

    fn unfinished(&self) -> TlsWhy {
        let why = format!(
            "what begins here has no {END}{}{DASHES}; copy all of it",
            self.label
        );
        wrong(self.line, &why)
    }

    fn extend(&mut self, text: &str, line: usize) -> Result<(), TlsWhy> {
        // Other kinds of block are never decoded, and may have headers.
        if self.label != "CERTIFICATE" && !self.label.ends_with("PRIVATE KEY") {
            return Ok(());
        }
        if text.starts_with("Proc-Type:") {
            return Err(wrong(line, ENCRYPTED));
        }
        for each in text.chars().filter(|each| *each != ' ') {
            if !each.is_ascii_alphanumeric() && !"+/=".contains(each) {
                return Err(wrong(
                    line,
                    &format!("{each:?} is not base64; copy the file again"),
                ));
            }
            self.base64.push(each);
        }
        Ok(())
    }
}

pub(super) const ENCRYPTED: &str = "the key has a password; remove it with `openssl pkey`";

pub(super) fn wrong(line: usize, why: &str) -> TlsWhy {
    let error = io::Error::new(io::ErrorKind::InvalidData, format!("line {line}: {why}"));
    TlsWhy::Pem(pem::Error::Io(error))
}

/// Finds all blocks. Text between them is allowed (RFC 7468, section 2), unless it looks like a damaged block.
pub(super) fn blocks(bytes: &[u8]) -> Result<Vec<Block>, TlsWhy> {
    if let [0x30, 0x81..=0x83, ..] | [0x30, _, 2, 1, ..] = bytes {
        return Err(wrong(
            1,
            "this is binary (DER or PKCS #12); convert it with openssl",
        ));
    }
    let (mut blocks, mut open) = (Vec::new(), None::<Block>);
    let mut commented_out = false;
    for (line, text) in (1..).zip(plain_text(bytes).lines()) {
        let mut rest = text.trim();
        while !rest.is_empty() {
            if let Some(mut block) = open.take() {
                let (body, after) = rest.split_at(rest.find(DASHES).unwrap_or(rest.len()));
                block.extend(body, line)?;
                if after.is_empty() {
                    open = Some(block);
                    break;
                }
                let end = marker(after, END).filter(|(label, _)| *label == block.label);
                rest = end.ok_or_else(|| block.unfinished())?.1;
                blocks.push(block);
            } else if let Some((label, after)) = marker(rest, BEGIN) {
                let base64 = String::new();
                open = Some(Block {
                    line,
                    label,
                    base64,
                });
                (rest, commented_out) = (after, false);
            } else {
                if rest.starts_with(['#', ';']) || rest.starts_with("//") {
                    commented_out |= rest.contains(BEGIN);
                } else if !(commented_out && rest.starts_with(END)) {
                    between_blocks(rest, line)?;
                }
                break;
            }
        }
    }
    open.map_or(Ok(blocks), |block| Err(block.unfinished()))
}

/// Splits a marker off the start of `text`, and returns its label and what follows.
fn marker<'a>(text: &'a str, start: &str) -> Option<(String, &'a str)> {
    let (label, rest) = text.strip_prefix(start)?.split_once(DASHES)?;
    let words: Vec<_> = label.split_whitespace().collect();
    Some((words.join(" ").to_uppercase(), rest.trim_start()))
}

fn between_blocks(text: &str, line: usize) -> Result<(), TlsWhy> {
    let text = text.to_uppercase().replace(['\u{2013}', '\u{2014}'], "--");
    let is_cut_off = text.len() > DASHES.len() && BEGIN.starts_with(&text);
    if is_cut_off || text.contains("--BEGIN") {
        let why = "this BEGIN line is damaged; write it like -----BEGIN CERTIFICATE-----, with nothing before it";
        return Err(wrong(line, why));
    }
    if text.contains(END) {
        return Err(wrong(line, "this END has no BEGIN; copy all of the file"));
    }
    Ok(())
}

/// Decodes text. Converts every line ending to `\n` and every blank to a space, and drops invisible characters.
fn plain_text(bytes: &[u8]) -> String {
    // PEM is ASCII, so UTF-16 and UTF-32 differ from UTF-8 only by zero bytes and byte order marks. Dropping these
    // bytes also handles a file that was concatenated from several encodings.
    let mut bytes = bytes.to_vec();
    bytes.retain(|byte| !matches!(byte, 0 | 0xfe | 0xff));
    let text = String::from_utf8_lossy(&bytes).replace(['\u{feff}', '\u{200b}'], "");
    let text = text.replace("\r\n", "\n");
    let plain = |each: char| match each {
        '\r' | '\n' => '\n',
        _ if each.is_whitespace() => ' ',
        _ => each,
    };
    text.chars().map(plain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAAAA\nBBBB\n-----END CERTIFICATE-----\n";

    fn wide(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}")
            .encode_utf16()
            .flat_map(unit)
            .collect()
    }

    #[test]
    fn concatenated_files_parse_in_any_encoding_and_line_ending() {
        let forms: [Vec<u8>; 9] = [
            ONE.into(),
            format!("\u{feff}{ONE}").into(),
            ONE.replace('\n', "\r\n").into(),
            ONE.replace('\n', "\r").into(),
            ONE.replace('\n', " ").into(),
            ONE.replace('\n', "\u{a0}\n\n\t").into(),
            format!("subject=büro\n{}", ONE.trim()).into(),
            wide(ONE, u16::to_le_bytes),
            wide(ONE, u16::to_be_bytes),
        ];
        for first in &forms {
            for second in &forms {
                let found = blocks(&[&first[..], second].concat()).unwrap();
                let found: Vec<_> = found.iter().map(|block| &block.base64).collect();
                assert_eq!(found, ["AAAABBBB"; 2], "{first:?} {second:?}");
            }
        }
    }

    #[test]
    fn an_authority_that_is_commented_out_is_not_trusted() {
        for text in [
            format!("#{ONE}"),
            format!("# {}", ONE.replace('\n', "\n# ")),
        ] {
            assert_eq!(blocks(text.as_bytes()).unwrap(), []);
        }
    }

    #[test]
    fn damage_after_a_good_block_is_refused_with_its_line() {
        for (text, why) in [
            (&ONE[..35], "line 5: what begins here has no -----END"),
            (&ONE[..8], "line 5: this BEGIN line is damaged"),
            (&ONE[1..], "line 5: this BEGIN line is damaged"),
            (&ONE[28..], "line 7: this END has no BEGIN"),
            (&ONE.replace("BBBB", "B*BB"), "line 7: '*' is not base64"),
            (
                &ONE.replace("AAAA", "Proc-Type: 4"),
                "line 6: the key has a password",
            ),
        ] {
            let error = blocks(format!("{ONE}{text}").as_bytes()).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
    }
}
