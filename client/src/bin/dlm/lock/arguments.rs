//! The command line of `dlm lock`, which runs a command while it holds a cluster lock.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use dlm_locks::Mode;

use crate::duration;

/// The lockspace of commands that do not name one.
const DEFAULT_LOCKSPACE: &str = "default";

pub(crate) const HELP: &str = "\
Examples:
  dlm lock nightly -- ./backup
  dlm lock --mode PR --timeout 30s nightly -- ./report

Environment of the command:
  GLOCKWORK_LOCKSPACE, GLOCKWORK_LOCK, GLOCKWORK_MODE
                    the lock's lockspace, name and mode
  GLOCKWORK_TOKEN   the fencing token, larger than that of every earlier conflicting grant
  GLOCKWORK_VALUE   the lock's value block in hexadecimal, if one was stored
  GLOCKWORK_VALUE_VALID
                    set with the value: 1, or 0 if the last holder that could write it was lost

If the servers stop answering:
  With the default lease of 5 s, an outage of two seconds goes unnoticed. The session ends 4.5 s
  after its last renewal, half a second before its lease expires in the cluster. dlm sends SIGTERM
  when a quarter of that time is left, and SIGKILL at the end. If the command exits before that,
  dlm exits with its status and warns that the unlock was not confirmed.

Processes that the command starts:
  If the lock is lost or a signal ends the job, dlm ends them all first, and names any that it
  cannot end. A command that finishes may leave a daemon outside its process group.

On a terminal:
  Ctrl-Z, fg, bg, kill %1 and hang-ups work as they do without dlm. A stopped command keeps its
  lock. A job that is stopped while waiting leaves the queue, and asks again when it is continued.

Exit status:
  the command's     if it ran to its end; 128 plus the signal number if a signal killed it
  1                 no server, the command could not be started, or the lock was lost
  2                 usage error
  75                the lock was not granted in time, with --try or --timeout: others hold it, or
                    the servers do not answer or have no majority";

#[derive(Debug, Args)]
pub(crate) struct LockArguments {
    /// The lock's name: any 1 to 64 bytes.
    #[arg(value_name = "NAME")]
    pub(crate) name: OsString,

    /// The lock mode: NL, CR, CW, PR, PW or EX.
    #[arg(long, short, default_value = "EX", value_parser = mode)]
    pub(crate) mode: Mode,

    /// The lockspace. dlm creates it if it does not exist.
    #[arg(
        long,
        value_name = "NAME",
        default_value = DEFAULT_LOCKSPACE,
        value_parser = clap::builder::NonEmptyStringValueParser::new()
    )]
    pub(crate) lockspace: String,

    /// Do not wait: exit with 75 if the lock cannot be granted at once, or if the servers do not answer within two
    /// seconds.
    #[arg(long, conflicts_with = "timeout")]
    pub(crate) r#try: bool,

    /// Wait at most this long (500ms, 5s, 2m, 1h), including the time to connect, then exit with 75. 0s is the same
    /// as --try.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) timeout: Option<Duration>,

    /// The command to run, with its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

fn mode(text: &str) -> Result<Mode, String> {
    let named = |mode: &Mode| mode.name().eq_ignore_ascii_case(text);
    let mode = Mode::ALL.into_iter().find(named);
    mode.ok_or_else(|| "the modes are NL, CR, CW, PR, PW and EX".into())
}
