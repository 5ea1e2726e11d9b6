//! Merges the settings file with the environment and the flags, and remembers where each value was given.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{ArgMatches, FromArgMatches};
use glockwork_proto::text_file::{self, NOT_UTF8, Unreadable};
use serde::Deserialize;
use thiserror::Error;
use toml::de::{DeTable, Deserializer};

use super::options::{Options, variable};

/// The file's size limit. A rule takes about a hundred bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// An error in the settings: one line with its source, its cause and its remedy.
#[derive(Debug, Error)]
#[error("{0}")]
pub struct Mistake(String);

impl Mistake {
    pub(super) fn new(source: impl Display, text: impl Display) -> Self {
        // A quoted value may contain a line break.
        Self(format!("{source}: {text}").replace(char::is_control, " "))
    }
}

pub(super) struct Sources<'a> {
    matches: &'a ArgMatches,
    /// The file's path, as the user wrote it.
    path: String,
    /// The byte offsets of the file's line breaks.
    line_breaks: Vec<usize>,
    /// The byte offsets of the file's top-level keys.
    pub(super) keys: BTreeMap<String, usize>,
}

impl<'a> Sources<'a> {
    /// Reads the file, and overrides its values with those that clap has found in the flags and the environment.
    pub(super) fn merge(
        matches: &'a ArgMatches,
        file: Option<&Path>,
    ) -> Result<(Options, Self), Mistake> {
        let text = file.map(read).transpose()?.unwrap_or_default();
        let mut sources = Self {
            matches,
            path: file.map(|it| it.display().to_string()).unwrap_or_default(),
            line_breaks: text.match_indices('\n').map(|(at, _)| at).collect(),
            keys: BTreeMap::new(),
        };
        let start = |error: &toml::de::Error| error.span().map_or(0, |span| span.start);
        let table = DeTable::parse(&text).map_err(|error| {
            let not_toml = || format!("this is not TOML: {}", error.message());
            let cause = text_file::pasted(&text, start(&error)).unwrap_or_else(not_toml);
            sources.mistake_at(start(&error), cause)
        })?;
        for key in table.get_ref().keys() {
            sources.keys.insert(key.to_string(), key.span().start);
        }
        let mut options = Options::deserialize(Deserializer::from(table))
            .map_err(|error| sources.mistake_at(start(&error), with_advice(error.message())))?;
        options
            .update_from_arg_matches(matches)
            .expect("all options are optional text");
        if let (Some(ValueSource::EnvVariable), [list]) =
            (matches.value_source("peer"), &options.peer[..])
        {
            options.peer = list.trim().split_terminator(',').map(Into::into).collect();
        }
        Ok((options, sources))
    }

    /// Returns the flag, the variable or the line from which a setting has its value, or `None` for its default.
    pub(super) fn of(&self, name: &str) -> Option<String> {
        let id = name.replace('-', "_");
        if !self.matches.try_contains_id(&id).unwrap_or(false) {
            return self.keys.get(name).map(|&at| self.line(at));
        }
        Some(match self.matches.value_source(&id) {
            Some(ValueSource::EnvVariable) => variable(name),
            _ => format!("--{name}"),
        })
    }

    fn line(&self, offset: usize) -> String {
        let line = self.line_breaks.partition_point(|&at| at < offset) + 1;
        format!("{}:{line}", self.path)
    }

    pub(super) fn mistake(&self, name: &str, text: impl Display) -> Mistake {
        let source = self.of(name).unwrap_or_else(|| format!("{name} (not set)"));
        Mistake::new(source, text)
    }

    /// Makes an error for a byte offset in the file.
    pub(super) fn mistake_at(&self, offset: usize, text: impl Display) -> Mistake {
        Mistake::new(self.line(offset), text)
    }

    /// Parses a setting's value, if it has one.
    pub(super) fn parse<T>(
        &self,
        name: &str,
        text: &Option<String>,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Mistake> {
        let parsed = text.as_deref().map(parse).transpose();
        parsed.map_err(|why| self.mistake(name, why))
    }
}

fn read(path: &Path) -> Result<String, Mistake> {
    let file = path.display();
    text_file::read(path, FILE_BYTES_MAX).map_err(|error| match error {
        Unreadable::TooLong => Mistake::new(
            file,
            format!("the file has more than {FILE_BYTES_MAX} bytes"),
        ),
        Unreadable::NotUtf8 { line } => Mistake::new(format!("{file}:{line}"), NOT_UTF8),
        Unreadable::Io(error) => Mistake::new(
            file,
            format!("cannot read the file: {error}; give another one with --config"),
        ),
    })
}

/// Adds a remedy to serde's message.
fn with_advice(message: &str) -> String {
    if let Some(rest) = message.strip_prefix("unknown field `")
        && let Some((name, known)) = rest.rsplit_once("`, expected one of `")
    {
        return match nearest(name, known.trim_end_matches('`').split("`, `")) {
            Some(meant) => format!("there is no setting `{name}`; did you mean `{meant}`?"),
            None => format!(
                "there is no setting `{name}` here; docs/dlm-server.toml shows all settings, which precede the tables"
            ),
        };
    }
    let list = "expected a list such as [\"a\", \"b\"], or for `access` and `fence` tables in double brackets";
    message.replace("expected a sequence", list)
}

/// Returns the known name that `name` is most likely a typo of, if any.
pub(super) fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let alike = known.map(|known| (strsim::jaro_winkler(name, known), known));
    let (how, known) = alike.max_by(|(a, _), (b, _)| a.total_cmp(b))?;
    (how > 0.85).then_some(known)
}
