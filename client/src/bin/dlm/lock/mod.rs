//! `dlm lock`: takes a cluster lock, runs the user's command, and ends that command before the lock can be lost. A
//! *watchdog* process supervises the command. On a terminal, `dlm lock` splits into the *front*, which belongs to the
//! shell's job, and the *keeper*, which holds the lock. `dlm campaign` runs the same code with an election's lock.

use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use dlm_locks::{
    Client, ConnectError, ConnectOptions, Guard, LockError, Mode, Servers, Value, election,
};
use glockwork_views::graph::nesting::within;
use rustix::process::{Pid, getpid};
use tokio::time::timeout;

use self::acquire::acquire;
pub(crate) use self::arguments::{
    CAMPAIGN_HELP, CampaignArguments, DEFAULT_LOCKSPACE, HELP, LockArguments,
};
use self::caller::Caller;
use self::supervise::{CommandOutcome, Supervised, VALUE, VALUE_VALID};
use crate::error::CommandError;
use crate::watchdog::link::Ending;
use crate::watchdog::terminal;
use crate::{own_sessions, warning};

mod acquire;
mod arguments;
mod caller;
mod front;
mod nesting;
mod supervise;

const SESSION_NAME_BYTES_MAX: usize = 64;

/// Runs the command under the lock. Only the process that holds the lock calls `servers`, which reads the TLS files:
/// such a file may be a pipe, which can be read only once.
pub(crate) async fn run(
    servers: impl FnOnce() -> Result<Servers, ConnectError>,
    arguments: &LockArguments,
    is_keeper: bool,
) -> Result<ExitCode, CommandError> {
    if arguments.store.is_some() && arguments.mode < Mode::Pw {
        return Err(CommandError::Usage("--store needs the mode PW or EX"));
    }
    if is_keeper {
        // The name is only for process listings.
        let _ = rustix::thread::set_name(c"dlm-keeper");
        terminal::allow_from_background(true);
    } else if terminal::foreground().is_some() {
        return front::run().await;
    }
    let mut caller = Caller::listen(is_keeper).map_err(CommandError::Watchdog)?;
    let ended = hold(servers(), arguments, &mut caller).await;
    // Further signals do not interrupt closing the session, because timeout(1) and a hang-up send their signal twice.
    own_sessions::close_all().await;
    caller.finish(ended.as_ref().ok().copied()).await;
    ended.map(Ending::exit_code)
}

/// Names the session for listings, after the process that the user has started.
pub(crate) fn session_name(process: Pid) -> String {
    let pid = format!(":{}", process.as_raw_pid());
    let system = rustix::system::uname();
    let mut name = String::from_utf8_lossy(system.nodename().to_bytes()).into_owned();
    name.retain(|each| !each.is_control());
    while name.len() + pid.len() > SESSION_NAME_BYTES_MAX {
        name.pop();
    }
    name + &pid
}

async fn hold(
    servers: Result<Servers, ConnectError>,
    arguments: &LockArguments,
    caller: &mut Caller,
) -> Result<Ending, CommandError> {
    let (servers, front) = (servers?, caller.front());
    let name = session_name(front.unwrap_or_else(getpid));
    let options = ConnectOptions {
        servers: servers.clone(),
        name: name.clone(),
    };
    let (client, mut guard, environment) = tokio::select! {
        biased;
        signal = caller.next_fatal_signal() => return Ok(Ending::Killed(signal.as_raw())),
        prepared = prepare(options, arguments, front) => prepared?,
    };
    let lease = client.lease().map_err(LockError::SessionLost)?;
    let session = within(client.id().0, &name);
    let supervised = Supervised::start(&arguments.command, &environment, &session, lease, caller)?;
    match supervised.run(&client, &mut guard).await? {
        CommandOutcome::Ended(ending) => {
            // If the servers come back before the lease expires, they still receive the unlock, and do not fence the
            // session.
            let why = tokio::select! {
                unlocked = timeout(lease.whole, guard.unlock()) => match unlocked {
                    Ok(Ok(())) => return Ok(ending),
                    Ok(Err(error)) => reason(&error),
                    Err(_) => "no reply was received".into(),
                },
                _ = caller.next_fatal_signal() => return Ok(ending),
            };
            warning::say(format_args!(
                "warning: the command has ended, but the lock server at {servers} did not confirm the \
                 unlock: {why}; the cluster frees the lock after the session's lease"
            ));
            Ok(ending)
        }
        CommandOutcome::Outlived(why) => {
            warning::say(format_args!(
                "{why}, and some of the command's processes could not be terminated"
            ));
            Ok(Ending::Exited(1))
        }
        CommandOutcome::Silent => Err(CommandError::Silent),
        CommandOutcome::NotRenewed => {
            let servers = servers.to_string();
            Err(CommandError::NotRenewed { servers })
        }
        CommandOutcome::Lost => {
            let why = match guard.unlock().await {
                Err(error) => reason(&error),
                Ok(()) => "the reason is unknown".into(),
            };
            let servers = servers.to_string();
            Err(CommandError::Lost { servers, why })
        }
    }
}

/// Takes the lock, stores the user's value, and returns the command's environment too.
async fn prepare(
    options: ConnectOptions,
    arguments: &LockArguments,
    front: Option<Pid>,
) -> Result<(Client, Guard, Vec<(&'static str, std::ffi::OsString)>), CommandError> {
    let (client, mut guard) = acquire(options, arguments, front).await?;
    let (found, mode) = match arguments.election {
        Some(_) => (None, election::LEADER_MODE),
        // The command gets the value that the previous holder has left.
        None => (guard.value(), arguments.mode),
    };
    if let Some(text) = &arguments.store {
        guard.convert_storing(mode, text.as_bytes()).await?;
    }
    let environment = environment(&guard, found, arguments);
    Ok((client, guard, environment))
}

fn reason(error: &LockError) -> String {
    match error {
        LockError::SessionLost(lost) => lost.why.clone(),
        error => error.to_string(),
    }
}

/// Builds the environment variables that describe the lock to the command.
fn environment(
    guard: &Guard,
    value: Option<Value>,
    arguments: &LockArguments,
) -> Vec<(&'static str, std::ffi::OsString)> {
    let mut environment = vec![
        ("GLOCKWORK_LOCKSPACE", arguments.lockspace.clone().into()),
        ("GLOCKWORK_LOCK", arguments.name.clone()),
        ("GLOCKWORK_MODE", guard.mode().name().into()),
        ("GLOCKWORK_TOKEN", guard.token().0.to_string().into()),
    ];
    if let Some(value) = value {
        let valid = if value.is_valid() { "1" } else { "0" };
        environment.push((
            VALUE,
            data_encoding::HEXLOWER
                .encode(value.whatever_it_is())
                .into(),
        ));
        environment.push((VALUE_VALID, valid.into()));
    }
    environment
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_session_name_ends_in_the_process_id() {
        let name = session_name(getpid());
        assert!(
            name.ends_with(&format!(":{}", std::process::id())),
            "{name}"
        );
        assert!(name.len() <= SESSION_NAME_BYTES_MAX);
    }

    #[test]
    fn death_by_a_signal_gives_exit_status_128_plus_its_number() {
        for (ending, code) in [
            (Ending::Exited(0), 0),
            (Ending::Exited(255), 255),
            (Ending::Killed(9), 137),
        ] {
            assert_eq!(ending.exit_code(), ExitCode::from(code));
        }
    }
}
