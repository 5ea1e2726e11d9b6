//! The command line of `dlm lock`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use dlm_locks::Mode;

use crate::duration;

/// The lockspace of commands that do not name one.
const DEFAULT_LOCKSPACE: &str = "default";

pub(crate) const HELP: &str = "\
Environment of the command:
  GLOCKWORK_LOCKSPACE, GLOCKWORK_LOCK, GLOCKWORK_MODE
                    what is locked, and how
  GLOCKWORK_TOKEN   fencing token: larger than that of every earlier grant that excludes this one
  GLOCKWORK_VALUE   the lock's value block in hexadecimal, where one was stored
  GLOCKWORK_VALUE_VALID
                    beside it: 1, or 0 if whoever could write it last was lost

When no server answers any more:
  The session ends 4.5 s after it was last renewed, half a second before its lease in the cluster
  (of 5 s, unless the servers were told otherwise). SIGTERM comes a quarter of that before the end,
  SIGKILL at the end. An outage of two seconds goes unnoticed. A command that ends by itself
  before that keeps its exit status, and dlm warns that the unlock was not confirmed.

On a terminal:
  Ctrl-Z, fg, bg, kill %1 and hang-ups act as on the bare command. A stopped command keeps its lock.
  A job that is stopped while it waits leaves the queue, and asks again when it is continued.

Exit status:
  the command's     when it ran to its end; 128 and the signal's number when a signal ended it
  1                 no server, the command could not be started, or the lock was lost
  2                 usage
  75                the lock could not be had, with --try or --timeout: others hold it, or the
                    servers do not answer or have no majority";

#[derive(Debug, Args)]
pub(crate) struct LockArguments {
    /// The lock's name: 1 to 64 bytes of anything.
    #[arg(value_name = "NAME")]
    pub(crate) name: OsString,

    /// NL, CR, CW, PR, PW or EX.
    #[arg(long, short, default_value = "EX", value_parser = mode)]
    pub(crate) mode: Mode,

    /// The lockspace; one that does not exist is made.
    #[arg(
        long,
        value_name = "NAME",
        default_value = DEFAULT_LOCKSPACE,
        value_parser = clap::builder::NonEmptyStringValueParser::new()
    )]
    pub(crate) lockspace: String,

    /// Do not wait for others: exit with 75 if the lock cannot be had at once, or if the servers do not
    /// answer within two seconds.
    #[arg(long, conflicts_with = "timeout")]
    pub(crate) r#try: bool,

    /// Wait no longer than this (500ms, 5s, 2m, 1h), connecting included, then exit with 75. 0s is --try.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) timeout: Option<Duration>,

    /// What to run, with its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

fn mode(text: &str) -> Result<Mode, String> {
    let named = |mode: &Mode| mode.name().eq_ignore_ascii_case(text);
    let mode = Mode::ALL.into_iter().find(named);
    mode.ok_or_else(|| "the modes are NL, CR, CW, PR, PW and EX".into())
}
