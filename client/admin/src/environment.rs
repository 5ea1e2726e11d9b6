//! Command lines whose options may come from the environment.
//!
//! An empty variable counts as unset: a shell clears a variable for one command with `NAME= program`, and unit files
//! and compose files pass unset variables on as empty ones.

use std::env;
use std::ffi::OsString;

use clap::{Command, Parser};

/// Parses the command line as [`Parser::parse`] does, but disregards variables that are empty. The environment
/// stays as it is, also for child processes.
///
/// Ends the process after a usage error, `--help` or `--version`.
#[must_use]
pub fn parse<T: Parser>() -> T {
    parse_from(env::args_os().collect())
}

/// Parses `words` as [`parse`] parses the command line. The first is the program's name.
#[must_use]
pub fn parse_from<T: Parser>(words: Vec<OsString>) -> T {
    let mut command = without_empty_variables(T::command());
    let matches = command.try_get_matches_from_mut(words);
    let mut matches = matches.unwrap_or_else(|error| error.exit());
    T::from_arg_matches_mut(&mut matches).unwrap_or_else(|error| error.format(&mut command).exit())
}

fn without_empty_variables(command: Command) -> Command {
    command
        .mut_args(|option| match option.get_env().and_then(env::var_os) {
            Some(value) if value.is_empty() => option.env(None),
            _ => option,
        })
        .mut_subcommands(without_empty_variables)
}
