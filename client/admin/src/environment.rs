//! Parses a program's command line. An option that is not given comes from its environment variable, or else from this
//! host's settings file, which `dlm cluster` writes.
//!
//! An empty variable counts as unset: a shell clears a variable for one command with `NAME= program`, and unit files
//! and compose files pass unset variables on as empty ones.

use std::env;
use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Command, Parser};

use crate::machine::{self, Settings};

/// Parses the command line as [`Parser::parse`] does, but disregards variables that are empty. The environment
/// stays as it is, also for child processes.
///
/// Ends the process after a usage error, `--help` or `--version`.
#[must_use]
pub fn parse<T: Parser>() -> T {
    parse_from(env::args_os().collect())
}

/// Parses `words` as [`parse`] parses the command line. The first word is the program's name.
#[must_use]
pub fn parse_from<T: Parser>(words: Vec<OsString>) -> T {
    parse_as(T::command(), words)
}

pub(crate) fn parse_as<T: Parser>(command: Command, words: Vec<OsString>) -> T {
    let settings = machine::settings();
    let defaults = settings.as_ref().cloned().unwrap_or_default();
    let mut command = with_defaults(command, &defaults);
    let matches = command.try_get_matches_from_mut(words);
    let mut matches = matches.unwrap_or_else(|error| error.exit());
    // `dlm cluster` must run despite a broken settings file, because it repairs that file.
    if let Err(why) = settings
        && matches.subcommand_name() != Some("cluster")
    {
        clap::Error::raw(ErrorKind::Io, format!("{why}\n")).exit();
    }
    T::from_arg_matches_mut(&mut matches).unwrap_or_else(|error| error.format(&mut command).exit())
}

fn with_defaults(command: Command, defaults: &Settings) -> Command {
    command
        .mut_args(|mut option| {
            let Some(name) = option.get_env().map(ToOwned::to_owned) else {
                return option;
            };
            if let Some(value) = name.to_str().and_then(|name| defaults.get(name)) {
                // Clap stores only references, so leak the value. A program parses its command line only once.
                option = option.default_value(&*value.clone().leak());
            }
            match env::var_os(name) {
                Some(value) if value.is_empty() => option.env(None),
                _ => option,
            }
        })
        .mut_subcommands(|inner| with_defaults(inner, defaults))
}
