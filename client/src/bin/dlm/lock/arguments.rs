//! The command lines of `dlm lock`, which runs a command while it holds a cluster lock, and of `dlm campaign`, which does
//! the same with the lock of an election.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args;
use dlm_locks::{Election, ElectionError, Mode, election};
use glockwork_common::duration;

/// The lockspace of commands that do not name one.
pub(crate) const DEFAULT_LOCKSPACE: &str = "default";

pub(crate) const HELP: &str = "\
Examples:
  dlm lock nightly -- ./backup
  dlm lock --mode PR --timeout 30s nightly -- ./report

Environment of the command:
  GLOCKWORK_LOCKSPACE, GLOCKWORK_LOCK, GLOCKWORK_MODE
                    the lock's lockspace, name and mode
  GLOCKWORK_TOKEN   the fencing token: a number that is larger than the token of every earlier
                    conflicting grant. Storage can use it to reject a former holder's writes
  GLOCKWORK_VALUE   the lock value block (LVB) in hexadecimal, if one was stored
  GLOCKWORK_VALUE_VALID
                    set if GLOCKWORK_VALUE is set: 1 if the value is valid, or 0 if the last
                    holder that could write the value was lost

If the servers stop responding:
  dlm holds the lock under a lease, which it keeps renewing. With the default lease of 5 s, an
  outage of two seconds has no effect. In a longer outage, dlm gives up its session 4.5 s after the
  last renewal, which is half a second before the lease expires in the cluster. It sends SIGTERM
  when a quarter of those 4.5 s is left, and SIGKILL at the end. If the command exits before that,
  dlm exits with the command's status and warns that the unlock was not confirmed.

Processes that the command starts:
  If the lock is lost or a signal ends the job, dlm first terminates all of the command's
  descendants, and lists any that it cannot terminate. A command that finishes normally may leave a
  daemon running outside its process group.

On a terminal:
  Ctrl-Z, fg, bg, kill %1 and hang-ups work as they do without dlm. A stopped command keeps its
  lock. A job that is stopped while it waits for the lock leaves the queue, and requests the lock
  again when it is continued.

Exit status:
  the command's     if the command finished; 128 plus the signal number if a signal killed it
  1                 no server is reachable, the command could not be started, or the lock was lost
  2                 usage error
  75                with --try or --timeout, the lock was not granted in time: another client holds
                    it, or the servers do not respond, have no quorum or are recovering";

pub(crate) const CAMPAIGN_HELP: &str = "\
Example:
  dlm campaign db \"$(hostname -f):5432\" -- ./database

The command gets the leader's fencing token in GLOCKWORK_TOKEN. The token is larger than that of
every earlier leader, so storage can use it to reject a former leader's writes.

dlm campaigns once. To campaign again after the command has ended, run dlm in a loop or as a service
that is restarted. Signals, outages and exit statuses are handled as dlm lock --help describes.";

#[derive(Debug, Args)]
pub(crate) struct LockArguments {
    /// The name of the lock: 1 to 64 arbitrary bytes.
    #[arg(value_name = "NAME")]
    pub(crate) name: OsString,

    /// The lock mode, as in Linux's DLM: NL, CR, CW, PR, PW or EX. PR is a shared lock, and EX is an exclusive lock.
    #[arg(long, short, default_value = "EX", value_parser = mode, help_heading = "Lock")]
    pub(crate) mode: Mode,

    /// The lockspace, which is a namespace for locks. dlm creates the lockspace if it does not exist.
    #[arg(
        long,
        value_name = "NAME",
        default_value = DEFAULT_LOCKSPACE,
        value_parser = clap::builder::NonEmptyStringValueParser::new(),
        help_heading = "Lock"
    )]
    pub(crate) lockspace: String,

    /// Store this text in the lock's value block before the command starts, so that dlm value shows it. The mode must be
    /// PW or EX. A value block has 32 bytes by default.
    #[arg(long, value_name = "TEXT", help_heading = "Lock")]
    pub(crate) store: Option<OsString>,

    #[command(flatten)]
    pub(crate) waiting: Waiting,

    /// The command to run, with its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,

    /// The election to which the lock belongs, for `dlm campaign`.
    #[arg(skip)]
    pub(crate) election: Option<Election>,
}

// The limits on the wait for a lock. clap would show a doc comment here in the help.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Waiting {
    /// Do not wait. Exit with status 75 if the lock cannot be granted immediately, or if the servers do not respond
    /// or finish a recovery within two seconds.
    #[arg(long, conflicts_with = "timeout", help_heading = "Waiting")]
    pub(crate) r#try: bool,

    /// Wait at most this long (500ms, 5s, 2m, 1h), including the time to connect, then exit with status 75. 0s is the
    /// same as --try.
    #[arg(long, value_name = "TIME", value_parser = duration::parse, help_heading = "Waiting")]
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct CampaignArguments {
    /// The name of the election: 1 to 64 arbitrary bytes.
    #[arg(value_name = "NAME")]
    name: OsString,

    /// What observers see while this candidate leads, such as its address: 1 to 256 bytes.
    #[arg(value_name = "VALUE")]
    value: OsString,

    /// The election's lockspace, which must be used only for elections.
    #[arg(long, value_name = "NAME", default_value = election::LOCKSPACE)]
    lockspace: String,

    #[command(flatten)]
    waiting: Waiting,

    /// The command to run as the leader, with its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl CampaignArguments {
    /// Checks the name and the value, and returns the lock that a candidate takes.
    pub(crate) fn for_lock(&self) -> Result<LockArguments, ElectionError> {
        let election = Election::in_lockspace(&self.lockspace, self.name.as_bytes())?;
        election::check_value(self.value.as_bytes())?;
        Ok(LockArguments {
            name: self.name.clone(),
            mode: Mode::Ex,
            lockspace: self.lockspace.clone(),
            store: Some(self.value.clone()),
            waiting: self.waiting,
            command: self.command.clone(),
            election: Some(election),
        })
    }
}

fn mode(text: &str) -> Result<Mode, String> {
    let named = |mode: &Mode| mode.name().eq_ignore_ascii_case(text);
    let mode = Mode::ALL.into_iter().find(named);
    mode.ok_or_else(|| "the modes are NL, CR, CW, PR, PW and EX".into())
}
