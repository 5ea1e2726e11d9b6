//! Prints the warnings of the `dlm` command on standard error.

use std::fmt::Display;

use dlm_admin::inspect::Coverage;
use glockwork_common::terminal::Stderr;

/// Writes one line, prefixed with the program's name.
pub(crate) fn say(what: impl Display) {
    Stderr::line(format_args!("dlm: {what}"));
}

/// Warns if a listing lacks part of the lock table, for example because a server was unreachable: one line per cause.
pub(crate) fn incomplete(coverage: &Coverage) {
    for complaint in coverage.complaints() {
        say(format_args!("the output is incomplete: {complaint}"));
    }
}
