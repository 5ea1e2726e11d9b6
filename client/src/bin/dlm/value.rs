//! `dlm value`: prints the text in a lock's value block.
//!
//! The command reads the value with a lock in NL, which blocks no other lock. It releases that lock at once, because the
//! value would otherwise outlive the holder that stored it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use dlm_locks::{ConnectOptions, LockError, Lockspace, Mode, Owner, RequestFlags, Servers};
use rustix::process::getpid;
use tokio::time::sleep;

use crate::error::CommandError;
use crate::lock::{DEFAULT_LOCKSPACE, session_name};
use crate::{output, own_sessions, signals};

const READ_EVERY: Duration = Duration::from_millis(200);

pub(crate) const HELP: &str = "\
The output is an empty line if the lock has no valid value. A value exists only
while some client has a lock on the name.

Example: follow the text that the holders of a lock store with dlm lock --store
  dlm value --follow nightly";

#[derive(Debug, Args)]
pub(crate) struct ValueArguments {
    /// The name of the lock.
    #[arg(value_name = "NAME")]
    name: OsString,

    /// The lockspace, which is a namespace for locks.
    #[arg(
        long,
        value_name = "NAME",
        default_value = DEFAULT_LOCKSPACE,
        value_parser = clap::builder::NonEmptyStringValueParser::new()
    )]
    lockspace: String,

    /// Read the value five times a second, and print a line whenever it changes. Exit with status 1 if the connection to
    /// the cluster is lost for longer than a lease.
    #[arg(long, short)]
    follow: bool,
}

pub(crate) async fn run(
    servers: Servers,
    arguments: &ValueArguments,
) -> Result<ExitCode, CommandError> {
    if arguments.name.is_empty() {
        return Err(CommandError::EmptyName);
    }
    let ended = signals::until_interrupted(print_values(servers, arguments)).await;
    own_sessions::close_all().await;
    ended
}

async fn print_values(servers: Servers, arguments: &ValueArguments) -> Result<(), CommandError> {
    let name = session_name(getpid());
    let client = own_sessions::connect(ConnectOptions { servers, name }).await?;
    let lockspace = own_sessions::open_lockspace(&client, &arguments.lockspace).await?;
    let mut printed = None;
    loop {
        let value = read(&lockspace, arguments.name.as_bytes()).await?;
        if printed.as_ref() != Some(&value) {
            output::write(None, &line(&value))?;
            printed = Some(value);
        }
        if !arguments.follow {
            return Ok(());
        }
        sleep(READ_EVERY).await;
    }
}

/// Returns the value without its padding, or nothing if there is no valid value.
async fn read(lockspace: &Lockspace, name: &[u8]) -> Result<Vec<u8>, LockError> {
    // With EXPEDITE, the request does not queue behind the locks that are waiting.
    let flags = RequestFlags::VALBLK | RequestFlags::EXPEDITE;
    let guard = lockspace.request(name, Mode::Nl, flags, Owner(0)).await?;
    let value = guard.value();
    guard.unlock().await?;
    let bytes = value
        .as_ref()
        .and_then(|value| value.valid())
        .unwrap_or_default();
    let length = bytes
        .iter()
        .rposition(|&byte| byte != 0)
        .map_or(0, |last| last + 1);
    Ok(bytes[..length].to_vec())
}

/// Formats a value as one line, with `\xNN` for each byte of a control character or of invalid UTF-8.
pub(crate) fn line(value: &[u8]) -> String {
    let escaped =
        |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("\\x{byte:02x}")));
    let mut line = String::new();
    for chunk in value.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter.is_control() {
                true => line += &escaped(letter.to_string().as_bytes()),
                false => line.push(letter),
            }
        }
        line += &escaped(chunk.invalid());
    }
    line + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_value_gives_one_line_of_text() {
        assert_eq!(line("zürich:80".as_bytes()), "zürich:80\n");
        assert_eq!(line(b"a\n\x1b\xff"), "a\\x0a\\x1b\\xff\n");
    }
}
