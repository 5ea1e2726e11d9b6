//! Runs the lock server's fence command, which ensures that a dead session can do no more harm.
//!
//! The operator supplies the program. It might cut a node's power or revoke its disk access. It gets the session's
//! number and name as its last two arguments, and in `GLOCKWORK_SESSION` and `GLOCKWORK_NAME`. Further details are in
//! `GLOCKWORK_CLUSTER_ID`, `GLOCKWORK_AGE_MS`, `GLOCKWORK_LEASE_LEFT_MS` and `GLOCKWORK_MAY_WRITE`. It must exit with 0
//! only once the session has certainly stopped, which includes a session that was already fenced. The leader retries
//! after a failure, and a new leader may run the command while an old leader is still running it.
//!
//! Shared LVM uses a command that only sleeps until the host's watchdog must have reset the host. The agent feeds that
//! watchdog, and may stay healthy while a volume's node on the same host is dead. So a sleep never fences a node.
//!
//! The command runs in its own process group, which is killed when the command exits or times out.

mod agents;
mod cause;
pub(crate) mod checks;
mod known;
mod majority;
mod options;
pub(crate) mod reboots;
pub(crate) mod servers;

use std::collections::VecDeque;
use std::fmt;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use dlm_core::SessionId;
use dlm_core::cluster::{ClusterState, FenceOutcome, Fenced, Name, Reason};
use glockwork_views::protection::RESERVED_VALUE_BYTES;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;
use tokio::time;

pub(crate) use self::agents::{CheckFailure, Power, reports_running_host_off};
pub use self::agents::{Fencer, Machine};
use crate::machine::FenceRule;
use crate::machine::SessionAge;

/// The default time limit of a fence command.
pub const TIME_LIMIT: Duration = Duration::from_secs(60);

/// How much of the end of each output is kept: enough for a fence agent's metadata, which has up to 12 KiB in
/// fence-agents 4.12.
const TAIL_BYTES_MAX: usize = 64 << 10;

/// How long to wait for the rest of standard error after the command has ended and its group is killed. Only a process
/// that left the group can still hold the pipe open.
const REST_WAIT_MAX: Duration = Duration::from_secs(1);

/// Excludes the volumes that are fenced by reservations on their disk.
pub(crate) const VOLUMES_NEED_A_FENCE: FenceRule = FenceRule(|options| {
    options.replayed && options.locks.value_length.bytes() != RESERVED_VALUE_BYTES
});

/// The session to fence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadSession {
    pub session: SessionId,
    /// Not unique: a later session may have the same name.
    pub name: Name,
    /// Its age, which distinguishes it from such a later session, and its remaining lease.
    pub age: SessionAge,
    /// The cluster's id. Session numbers are unique only within a cluster.
    pub cluster: u128,
}

/// What a session may still write to after its lease has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Writes {
    Nothing,
    /// Storage that a `fenced` lockspace protects, or a volume with persistent reservations.
    Storage,
    /// A volume whose disk does not fence.
    Volume,
}

impl Writes {
    pub(crate) fn of(state: &ClusterState, session: SessionId) -> Self {
        let each = state.lockspaces_of(session).map(|id| {
            let options = state.lockspaces()[&id].options;
            if VOLUMES_NEED_A_FENCE.0(&options) {
                Self::Volume
            } else if options.fenced || options.replayed {
                Self::Storage
            } else {
                Self::Nothing
            }
        });
        each.max().unwrap_or(Self::Nothing)
    }
}

/// The command to run for each dead session.
#[derive(Clone, PartialEq, Eq)]
pub struct FenceCommand {
    /// Looked up in `PATH` if it contains no slash.
    pub program: PathBuf,
    /// The arguments that precede the session's number and name.
    pub args: Vec<String>,
    /// After this time the command is killed and counts as failed.
    pub time_limit: Duration,
}

impl fmt::Display for FenceCommand {
    /// Writes the program only: the arguments of a fence device often hold its password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.program.display())?;
        if !self.args.is_empty() {
            f.write_str(" (arguments hidden)")?;
        }
        Ok(())
    }
}

impl fmt::Debug for FenceCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self} within {:?}", self.time_limit)
    }
}

impl FenceCommand {
    /// Runs the command for a session and waits for it. Dropping the future kills the command.
    pub async fn run(&self, dead: &DeadSession) -> FenceOutcome {
        outcome(self.try_run(dead, Writes::Storage).await)
    }

    /// Returns whether this process may execute the program. Only a real fence can show whether the program works.
    pub(crate) fn can_start(&self) -> bool {
        which::which(&self.program).is_ok()
    }

    /// Returns whether this is a shell whose script does nothing but sleep.
    fn only_sleeps(&self) -> bool {
        let is_shell = ["sh", "bash", "dash"]
            .iter()
            .any(|it| self.program.ends_with(it));
        let [flag, script, ..] = &self.args[..] else {
            return false;
        };
        let words = Vec::from_iter(script.split_whitespace());
        is_shell && flag == "-c" && matches!(words[..], ["sleep", _] | ["exec", "sleep", _])
    }

    async fn try_run(&self, dead: &DeadSession, writes: Writes) -> Result<(), String> {
        if writes == Writes::Volume && self.only_sleeps() {
            return Err(
                "the fence command only sleeps, but no watchdog guards a volume's node".into(),
            );
        }
        check_argument(&dead.name)?;
        let may_write = if writes == Writes::Nothing {
            "no"
        } else {
            "yes"
        };
        let number = dead.session.0.to_string();
        let name = dead.name.as_str();
        // The age is a lower bound, so round it down. The lease is an upper bound, so round it up.
        let age_ms = dead.age.at_least_us / 1000;
        let lease_left_ms = dead.age.lease_left_us.div_ceil(1000);
        let mut command = Command::new(&self.program);
        command
            .args(&self.args)
            .args([&number, name])
            .env("GLOCKWORK_SESSION", &number)
            .env("GLOCKWORK_NAME", name)
            .env("GLOCKWORK_CLUSTER_ID", format!("{:032x}", dead.cluster))
            .env("GLOCKWORK_AGE_MS", age_ms.to_string())
            .env("GLOCKWORK_LEASE_LEFT_MS", lease_left_ms.to_string())
            .env("GLOCKWORK_MAY_WRITE", may_write);
        command.stdout(Stdio::null());
        run_program(command, "", self.time_limit).await?.succeeded()
    }
}

/// Checks that a session's name can be an argument of the fence command. A command that took `--help` for a flag would
/// exit with 0 without fencing anything. A preceding `--` is no remedy, because scripts read the name from `$2`.
pub(crate) fn check_argument(name: &Name) -> Result<(), String> {
    if name.as_str().starts_with('-') {
        return Err(format!(
            "the fence command would take the name {name:?} for a flag; use a name that does not begin with \"-\""
        ));
    }
    Ok(())
}

/// Makes a program's output safe for a terminal. A power switch's console sends escape sequences, for example.
fn printable(output: &str) -> String {
    dlm_core::visible(output).replace(char::is_control, "?")
}

fn outcome(result: Result<(), String>) -> FenceOutcome {
    match result {
        Ok(()) => FenceOutcome::Done(Fenced::Command),
        Err(reason) => FenceOutcome::Failed(Reason::lossy(&reason)),
    }
}

/// A program that has exited within its time limit.
struct Ended {
    program: String,
    status: ExitStatus,
    tail: Tail,
    /// Its standard output, if that was a pipe.
    output: Tail,
}

impl Ended {
    /// Returns the last line of standard error as the error, unless the program exited with 0.
    fn succeeded(&self) -> Result<(), String> {
        self.succeeded_or(self.tail.last_line())
    }

    fn succeeded_or(&self, why: Option<String>) -> Result<(), String> {
        if self.status.success() {
            return Ok(());
        }
        Err(why.unwrap_or_else(|| format!("{} {}", self.program, ending(self.status))))
    }
}

/// Runs a program with `input` on its standard input, and waits for it. Dropping the future kills it.
async fn run_program(mut command: Command, input: &str, limit: Duration) -> Result<Ended, String> {
    let program = command.as_std().get_program().display().to_string();
    let mut child = command
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("cannot start {program}: {error}"))?;
    let group = Group(child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)));
    let (stdin, mut stdout, mut stderr) =
        (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (mut output, mut tail) = (Tail::default(), Tail::default());
    let ended = {
        let talking = async {
            if let Some(mut stdin) = stdin {
                // This fails only if the program has closed its input, and then its status tells why.
                let _ = stdin.write_all(input.as_bytes()).await;
            }
            tokio::join!(output.read(stdout.as_mut()), tail.read(stderr.as_mut()));
            // The program may close standard error and keep running.
            std::future::pending().await
        };
        tokio::select! {
            ended = child.wait() => Some(ended),
            () = talking => None,
            () = time::sleep(limit) => None,
        }
    };
    drop(group);
    let Some(ended) = ended else {
        // Reap the program to avoid a zombie. This is quick, because it was killed.
        let _ = child.wait().await;
        let seconds = limit.as_secs_f64();
        return Err(format!(
            "{program} took longer than {seconds} s and was killed"
        ));
    };
    let status = ended.map_err(|error| format!("cannot wait for {program}: {error}"))?;
    let rest = async { tokio::join!(output.read(stdout.as_mut()), tail.read(stderr.as_mut())) };
    let _ = time::timeout(REST_WAIT_MAX, rest).await;
    Ok(Ended {
        program,
        status,
        tail,
        output,
    })
}

/// The command's process group, killed on drop.
struct Group(Option<Pid>);

impl Drop for Group {
    /// Kills the group. This is safe even after the command was reaped: its pid stays reserved while the group has
    /// members, and after that it is reused only once pids wrap around.
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // This usually fails because the group is empty.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// The last bytes of an output.
#[derive(Debug, Default)]
struct Tail(VecDeque<u8>);

impl Tail {
    /// Reads until end of file. Keeps the bytes read so far if the future is dropped.
    async fn read(&mut self, from: Option<&mut (impl AsyncRead + Unpin)>) {
        let Some(from) = from else { return };
        let mut bytes = [0; 512];
        while let Ok(count @ 1..) = from.read(&mut bytes).await {
            self.0.extend(&bytes[..count]);
            let over = self.0.len().saturating_sub(TAIL_BYTES_MAX);
            self.0.drain(..over);
        }
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&Vec::from(self.0.clone())).into_owned()
    }

    /// Returns the last non-blank line.
    fn last_line(&self) -> Option<String> {
        let text = self.text();
        let mut lines = text.lines().rev().map(str::trim);
        lines.find(|line| !line.is_empty()).map(printable)
    }
}

fn ending(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exited with {code}"),
        (None, Some(signal)) => format!("was ended by signal {signal}"),
        (None, None) => "ended abnormally".to_owned(),
    }
}

#[cfg(test)]
mod tests;
