//! Reads and changes a mount's settings file, such as `/etc/glockwork/mount-srv-data.conf`.
//!
//! The syntax is that of systemd's `EnvironmentFile=` (systemd.exec(5)): lines of `NAME=VALUE`. Operators edit the
//! file, so this parser accepts more than systemd does: a comment at the end of a line, `export` before a name, Unicode
//! spaces and a byte order mark. [`Settings::for_systemd`] converts the file to a form that systemd reads correctly.
//!
//! A change replaces only the text of one value, so the operator's comments and layout are preserved.

use std::fs;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::str::Chars;

use anyhow::{Result, anyhow, bail};
use glockwork_proto::text_file::{self, NOT_UTF8, Unreadable};

const FILE_BYTES_MAX: u64 = 64 << 10;

/// These names are accepted in upper or lower case.
const CASE_INSENSITIVE_NAMES: [&str; 3] = ["VOLUME", "DIRECTORY", "OPTIONS"];

/// The fencing method that the operator chooses for a disk without persistent reservations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    Manual,
    Lease,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) text: String,
    assignments: Vec<Assignment>,
}

/// One `NAME=VALUE` in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Assignment {
    name: String,
    /// The value, without quotes and escapes.
    value: String,
    /// The value's byte range in the text, including its quotes.
    span: Range<usize>,
}

impl Assignment {
    /// Parses the assignment that begins at offset `start`, where `before_equals` is the text before its `=`.
    fn parse(text: &str, start: usize, before_equals: &str) -> Result<Self> {
        let Some((value, span)) = parse_value(text, start + before_equals.len() + 1) else {
            bail!("a quote is not closed; close it");
        };
        let has_bad_encoding = |part: &str| part.contains(['\0', char::REPLACEMENT_CHARACTER]);
        if has_bad_encoding(before_equals) || has_bad_encoding(&value) {
            bail!("{NOT_UTF8}");
        }
        // Reject typographic quotes and dashes, except in a path, which may contain any character.
        let before_path = value.split('/').next().unwrap_or_default();
        if let Some(why) = text_file::pasted(before_path, 0) {
            bail!("{why}");
        }
        let name = variable_name(before_equals);
        Ok(Self { name, value, span })
    }
}

impl Settings {
    /// Returns `None` if there is no file.
    pub(super) fn read(path: &Path) -> Result<Option<Self>> {
        let shown = path.display();
        let text = match text_file::read(path, FILE_BYTES_MAX) {
            Ok(text) => text,
            Err(Unreadable::Io(error)) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(Unreadable::Io(error)) => bail!("cannot read {shown}: {error}"),
            Err(Unreadable::TooLong) => {
                bail!("{shown} has over {FILE_BYTES_MAX} bytes; shorten it")
            }
            // systemd accepts any bytes in a comment.
            Err(Unreadable::NotUtf8 { .. }) => {
                String::from_utf8_lossy(&fs::read(path)?).replace('\r', "\n")
            }
        };
        Self::parse(text)
            .map(Some)
            .map_err(|why| anyhow!("{shown}:{why}"))
    }

    /// Parses a file's text. An error begins with the number of the invalid line.
    pub(super) fn parse(text: String) -> Result<Self> {
        let mut assignments = Vec::new();
        let mut offset = 0;
        while offset < text.len() {
            let line = rest_of_line(&text, offset);
            let is_comment = line.trim_matches(is_space).starts_with(['#', ';']);
            if !is_comment && let Some((before_equals, _)) = line.split_once('=') {
                let line_number = text[..offset].split('\n').count();
                let assignment = Assignment::parse(&text, offset, before_equals)
                    .map_err(|why| anyhow!("{line_number}: {why}"))?;
                // A value can span several lines.
                offset = assignment.span.end;
                assignments.push(assignment);
            }
            offset += rest_of_line(&text, offset).len();
        }
        Ok(Self { text, assignments })
    }

    /// Returns a variable's value, which is empty if it is not set.
    pub(super) fn get(&self, name: &str) -> &str {
        self.find(name).map_or("", |found| &found.value)
    }

    /// Finds the last assignment to a variable, which overrides the earlier ones.
    fn find(&self, name: &str) -> Option<&Assignment> {
        self.assignments.iter().rfind(|it| it.name == name)
    }

    /// Changes or adds one value, and preserves the rest of the text.
    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let mut text = self.text.clone();
        match self.find(name) {
            Some(found) if found.value == value => {}
            Some(found) => text.replace_range(found.span.clone(), &quoted(value)),
            None => text = format!("{}\n{name}={}\n", text.trim_end(), quoted(value)),
        }
        *self = Self::parse(text)?;
        Ok(())
    }

    /// Returns the assignments in a form from which systemd reads the same values as this parser.
    pub(super) fn for_systemd(&self) -> String {
        self.assignments
            .iter()
            .map(|it| format!("{}={}\n", it.name, quoted(&it.value)))
            .collect()
    }

    /// Splits `OPTIONS` into option names and values, so that a flag and its `-o` form give the same words. For
    /// example, both `--name one` and `-oname=one` give `name` and `one`.
    fn option_words(&self) -> Vec<&str> {
        self.get("OPTIONS")
            .split([' ', '\t', '\n', ',', '=', '"', '\''])
            .filter(|word| !word.is_empty())
            .map(without_option_prefix)
            .collect()
    }

    /// Returns the fencing method that the settings choose. As for the mount, `fenced` overrides `fence`.
    pub(super) fn fence(&self) -> Option<Fence> {
        let variable = self.get("GLOCKWORK_FENCED").to_lowercase();
        let is_set_by_variable = matches!(variable.as_str(), "true" | "yes" | "on" | "1");
        if is_set_by_variable || self.option_words().contains(&"fenced") {
            return Some(Fence::Manual);
        }
        match self.option("fence")?.eq_ignore_ascii_case("lease") {
            true => Some(Fence::Lease),
            false => Some(Fence::Manual),
        }
    }

    /// Returns the value of the last option with this name.
    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.option_words()
            .windows(2)
            .rfind(|pair| pair[0] == name)
            .map(|pair| pair[1])
    }

    /// Returns the lockspace, if the settings override the one that is stored on the volume.
    pub(super) fn lockspace(&self) -> Option<&str> {
        let mut name = self.get("GLOCKWORK_LOCKSPACE");
        // An option overrides the variable, and a later option overrides an earlier one.
        for pair in self.option_words().windows(2) {
            let (option, value) = (pair[0], pair[1]);
            match option {
                "lockspace" => name = value,
                // As in gfs2, a lock table has the form `CLUSTER:LOCKSPACE`.
                "locktable" => name = value.rsplit(':').next().unwrap_or(value),
                _ => {}
            }
        }
        if name.is_empty() { None } else { Some(name) }
    }

    /// Removes the `old` options from `OPTIONS`, and appends `new`, which then overrides the options before it.
    pub(super) fn replace_options(&mut self, old: &[&str], new: &str) -> Result<()> {
        let mut options = format!(" {} ", self.get("OPTIONS"));
        for words in old {
            options = options.replace(&format!(" {words} "), " ");
        }
        self.set("OPTIONS", (options + new).trim())
    }
}

fn without_option_prefix(word: &str) -> &str {
    word.strip_prefix("--")
        .or_else(|| word.strip_prefix("-o"))
        .unwrap_or(word)
}

/// Returns whether a character is white space, a byte order mark or a zero-width space.
fn is_space(character: char) -> bool {
    character.is_whitespace() || character == '\u{feff}' || character == '\u{200b}'
}

/// Returns the text from `offset` up to and including the next newline.
fn rest_of_line(text: &str, offset: usize) -> &str {
    text[offset..].split_inclusive('\n').next().unwrap_or("")
}

/// Returns the last word before an `=`. This skips a leading `export`.
fn variable_name(before_equals: &str) -> String {
    let last_word = before_equals.split(is_space).rfind(|word| !word.is_empty());
    let name = last_word.unwrap_or_default();
    let upper_case = name.to_uppercase();
    if CASE_INSENSITIVE_NAMES.contains(&upper_case.as_str()) {
        upper_case
    } else {
        name.to_owned()
    }
}

/// Parses the value that begins at offset `start`, and returns it with its byte range. Returns `None` if a quote is not
/// closed.
fn parse_value(text: &str, start: usize) -> Option<(String, Range<usize>)> {
    let mut rest = text[start..].chars();
    let mut value = String::new();
    let mut end = start;
    // Spaces belong to the value only if there is text before them and unquoted text after them.
    let mut pending_spaces = 0;
    // As in systemd, a quote that follows unquoted text is an ordinary character.
    let mut has_unquoted_text = false;
    while let Some(character) = rest.next() {
        match character {
            '\n' => break,
            // A `#` after a space begins a comment.
            '#' if pending_spaces > 0 => break,
            _ if is_space(character) => {
                pending_spaces += 1;
                continue;
            }
            '\'' | '"' if !has_unquoted_text => value += &parse_quoted(&mut rest, character)?,
            _ => {
                if !value.is_empty() {
                    value += &" ".repeat(pending_spaces);
                }
                if character == '\\' {
                    // A backslash escapes the next character, or continues the line.
                    value.extend(rest.next().filter(|&escaped| escaped != '\n'));
                } else {
                    value.push(character);
                }
                has_unquoted_text = true;
            }
        }
        pending_spaces = 0;
        end = text.len() - rest.as_str().len();
    }
    Some((value, start..end))
}

/// Consumes `rest` up to and including the closing `quote`, and returns the quoted text, or `None` if the quote is not
/// closed. As in a shell, a backslash is special only within double quotes.
fn parse_quoted(rest: &mut Chars<'_>, quote: char) -> Option<String> {
    let mut value = String::new();
    loop {
        match rest.next()? {
            character if character == quote => return Some(value),
            '\\' if quote == '"' => match rest.next()? {
                '\n' => {}
                escaped @ ('"' | '\\' | '`' | '$') => value.push(escaped),
                other => value.extend(['\\', other]),
            },
            character => value.push(character),
        }
    }
}

/// Puts a value in double quotes if it needs them.
fn quoted(value: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || " -_=,.:/".contains(it);
    if value.chars().all(is_plain) && value.trim() == value {
        value.into()
    } else {
        format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str =
        "VOLUME='/dev/a #b'\nDIRECTORY=/srv/data\nOPTIONS=--fenced -o ro,lockspace=copy\n";

    fn read(bytes: impl AsRef<[u8]>) -> Result<Settings> {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, bytes)?;
        Ok(Settings::read(file.path())?.unwrap())
    }

    #[test]
    fn a_mounts_settings_are_read_as_people_save_them() {
        let expected = read(PLAIN).unwrap();
        assert_eq!(
            (
                expected.get("VOLUME"),
                expected.lockspace(),
                expected.fence()
            ),
            ("/dev/a #b", Some("copy"), Some(Fence::Manual))
        );
        let texts = [
            format!("# it's managed: OPTIONS='\n; so is this\n\n{PLAIN}"),
            format!("\u{feff}{}", PLAIN.replace('\n', "\r\n")),
            format!("OPTIONS=earlier\n{PLAIN}").trim().into(),
            PLAIN.replace('\n', "\r"),
            PLAIN.replace('\n', "  # that's a=b\n"),
            PLAIN
                .replace('\n', "\u{a0}\n\t")
                .replace(" -o ", "\u{a0}-o\u{a0}"),
            PLAIN.replace("DIRECTORY=/srv/data", "export directory = \"/srv/data\""),
            PLAIN.replace("-o", "\\\n-o"),
            expected.for_systemd(),
        ];
        for bytes in
            texts
                .map(String::into_bytes)
                .into_iter()
                .chain([[b"# B\xfcro\n", PLAIN.as_bytes()].concat()])
        {
            let found = read(&bytes).unwrap().for_systemd();
            assert!(found.ends_with(&expected.for_systemd()), "{found}");
        }
        for (text, why) in [
            ("\nVOLUME='/dev/a\n", ":2: a quote"),
            ("OPTIONS=\u{2013}o ro", "typographic dash"),
            ("VOLUME=\u{2018}/dev/a\u{2019}", "typographic quote"),
            ("V\0=\0", "UTF-16"),
        ] {
            assert!(read(text).unwrap_err().to_string().contains(why), "{text}");
        }
    }

    #[test]
    fn a_change_keeps_comments_and_other_options() {
        let mut file = read("# ours\nOPTIONS=-o nosuid -o ro --name 'a b' # why\nX=1").unwrap();
        for _ in 0..2 {
            file.replace_options(&["-o ro"], "-o ro").unwrap();
            assert_eq!(
                file.text,
                "# ours\nOPTIONS=\"-o nosuid --name 'a b' -o ro\" # why\nX=1"
            );
        }
    }
}
