//! Signal handling for `dlm`: blocks signals, and ends long-running subcommands on Ctrl-C.

use std::io;
use std::process::ExitCode;

use glockwork_common::signals::{INTERRUPTS, Signal, Signals, not_ignored};
use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};

use crate::error::CommandError;

/// Blocks those of the signals that are not ignored, and returns a descriptor to read them from without waiting.
/// Threads and processes that this thread starts later inherit the mask.
pub(crate) fn block(signals: &[Signal]) -> io::Result<SignalFd> {
    let blocked = set(&not_ignored(signals)?);
    blocked.thread_block()?;
    Ok(SignalFd::with_flags(
        &blocked,
        SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC,
    )?)
}

pub(crate) fn set(signals: &[Signal]) -> SigSet {
    let known = |signal: &Signal| nix::sys::signal::Signal::try_from(signal.as_raw()).ok();
    signals.iter().filter_map(known).collect()
}

/// Installs handlers that do nothing. In programs that this process starts, a handled signal reverts to its default
/// action, whereas an ignored one stays ignored.
pub(crate) fn reset_for_children(signals: &[Signal]) -> io::Result<()> {
    // tokio never removes a handler.
    Signals::listen_even_if_ignored(signals).map(drop)
}

/// Runs a future until it completes or a signal arrives. After a signal the exit status is 128 plus its number.
///
/// # Errors
/// The future's error, or that of [`Signals::listen`].
pub(crate) async fn until_interrupted(
    running: impl Future<Output = Result<(), CommandError>>,
) -> Result<ExitCode, CommandError> {
    let mut signals = Signals::listen(&INTERRUPTS).map_err(CommandError::Runtime)?;
    tokio::select! {
        ended = running => ended.map(|()| ExitCode::SUCCESS),
        signal = signals.next() => {
            let number = u8::try_from(signal.as_raw()).unwrap_or_default();
            Ok(ExitCode::from(128 + number))
        }
    }
}
