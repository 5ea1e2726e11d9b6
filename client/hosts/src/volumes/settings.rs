//! Reads and changes a mount's settings file. Its syntax is that of systemd's `EnvironmentFile=` (systemd.exec(5)).
//! Unlike systemd, this also understands a comment at a line's end, `export`, special spaces and a byte order mark.

use std::fs;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;

use anyhow::{Result, anyhow, bail};
use glockwork_proto::text_file::{self, NOT_UTF8, Unreadable};

const FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) text: String,
    lines: Vec<Line>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Line {
    name: String,
    value: String,
    /// The value's place in the text, with its quotes.
    place: Range<usize>,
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

    pub(super) fn parse(text: String) -> Result<Self> {
        let (mut lines, mut at) = (Vec::new(), 0);
        while let Some(line) = text[at..].split_inclusive('\n').next() {
            let is_comment = line.trim_matches(is_space).starts_with(['#', ';']);
            let number = text[..at].split('\n').count();
            if let Some((name, _)) = line.split_once('=').filter(|_| !is_comment) {
                let Some((value, place)) = value_at(&text, at + name.len() + 1) else {
                    bail!("{number}: a quote is not closed; close it");
                };
                if [name, &value]
                    .iter()
                    .any(|part| part.contains(['\0', char::REPLACEMENT_CHARACTER]))
                {
                    bail!("{number}: {NOT_UTF8}");
                }
                let mut name = name
                    .split(is_space)
                    .rfind(|word| !word.is_empty())
                    .unwrap_or_default()
                    .to_owned();
                if ["VOLUME", "DIRECTORY", "OPTIONS"].contains(&&*name.to_uppercase()) {
                    name = name.to_uppercase();
                }
                // A path may have any character.
                if let Some(why) = text_file::pasted(value.split('/').next().unwrap_or_default(), 0)
                {
                    bail!("{number}: {why}");
                }
                at = place.end;
                lines.push(Line { name, value, place });
            }
            at += text[at..].split_inclusive('\n').next().map_or(0, str::len);
        }
        Ok(Self { text, lines })
    }

    /// Returns a variable's value, which is empty if it is not set.
    pub(super) fn get(&self, name: &str) -> &str {
        self.find(name).map_or("", |line| &line.value)
    }

    fn find(&self, name: &str) -> Option<&Line> {
        self.lines.iter().rfind(|line| line.name == name)
    }

    /// Changes one value, and keeps all else.
    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let mut text = self.text.clone();
        match self.find(name) {
            Some(line) if line.value == value => {}
            Some(line) => text.replace_range(line.place.clone(), &quoted(value)),
            None => text = format!("{}\n{name}={}\n", text.trim_end(), quoted(value)),
        }
        *self = Self::parse(text)?;
        Ok(())
    }

    /// Writes the values so that systemd reads the same.
    pub(super) fn for_systemd(&self) -> String {
        self.lines
            .iter()
            .map(|line| format!("{}={}\n", line.name, quoted(&line.value)))
            .collect()
    }

    /// Splits `OPTIONS` into the names and values of its flags and its lists after `-o`.
    fn option_words(&self) -> Vec<&str> {
        let words = self
            .get("OPTIONS")
            .split([' ', '\t', '\n', ',', '=', '"', '\''])
            .filter(|word| !word.is_empty());
        words
            .map(|word| {
                word.strip_prefix("--")
                    .or_else(|| word.strip_prefix("-o"))
                    .unwrap_or(word)
            })
            .collect()
    }

    pub(super) fn is_fenced(&self) -> bool {
        let variable = self.get("GLOCKWORK_FENCED").to_lowercase();
        self.option_words().contains(&"fenced") || ["true", "yes", "on", "1"].contains(&&*variable)
    }

    pub(super) fn node_name(&self) -> Option<&str> {
        self.option_words()
            .windows(2)
            .rfind(|pair| pair[0] == "name")
            .map(|pair| pair[1])
    }

    /// Returns the lockspace, if the settings name one in place of the volume's own.
    pub(super) fn lockspace(&self) -> Option<&str> {
        let named = self
            .option_words()
            .windows(2)
            .rev()
            .find_map(|pair| match pair[0] {
                "lockspace" => Some(pair[1]),
                "locktable" => pair[1].rsplit(':').next(),
                _ => None,
            });
        named
            .or_else(|| Some(self.get("GLOCKWORK_LOCKSPACE")))
            .filter(|name| !name.is_empty())
    }

    /// Puts words at the end of `OPTIONS`, where they override others. `old` words go.
    pub(super) fn replace_options(&mut self, old: &[&str], new: &str) -> Result<()> {
        let mut options = format!(" {} ", self.get("OPTIONS"));
        for words in old {
            options = options.replace(&format!(" {words} "), " ");
        }
        self.set("OPTIONS", (options + new).trim())
    }
}

fn is_space(each: char) -> bool {
    each.is_whitespace() || each == '\u{feff}' || each == '\u{200b}'
}

/// Reads the value that begins at `start`. Returns `None` if a quote is not closed.
fn value_at(text: &str, start: usize) -> Option<(String, Range<usize>)> {
    let mut rest = text[start..].chars();
    let (mut value, mut gap, mut end) = (String::new(), String::new(), start);
    // As in systemd, a quote that follows plain text is an ordinary character.
    let mut is_plain = false;
    while let Some(each) = rest.next() {
        match each {
            '\n' => break,
            '#' if !gap.is_empty() => break,
            _ if is_space(each) => {
                gap.push(' ');
                continue;
            }
            '\'' | '"' if !is_plain => loop {
                match rest.next()? {
                    last if last == each => break,
                    '\\' if each == '"' => match rest.next()? {
                        '\n' => {}
                        escaped @ ('"' | '\\' | '`' | '$') => value.push(escaped),
                        other => value.extend(['\\', other]),
                    },
                    other => value.push(other),
                }
            },
            _ => {
                if !value.is_empty() {
                    value += &gap;
                }
                let plain = if each == '\\' {
                    rest.next()
                } else {
                    Some(each)
                };
                value.extend(plain.filter(|&plain| plain != '\n'));
                is_plain = true;
            }
        }
        gap.clear();
        end = text.len() - rest.as_str().len();
    }
    Some((value, start..end))
}

fn quoted(value: &str) -> String {
    let is_plain = |each: char| each.is_ascii_alphanumeric() || " -_=,.:/".contains(each);
    match value.chars().all(is_plain) && value.trim() == value {
        true => value.into(),
        false => format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"")),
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
                expected.is_fenced()
            ),
            ("/dev/a #b", Some("copy"), true)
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
