//! Signal handling for `dlm`: receives signals, and ends long-running subcommands on Ctrl-C.

use std::future::poll_fn;
use std::io;
use std::process::ExitCode;
use std::task::Poll;

use dlm_admin::internal::signals::IgnoredSignals;
use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

use crate::error::CommandError;

/// The signals that have arrived since [`Signals::listen`].
pub(crate) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
}

impl Signals {
    /// Installs handlers. An ignored signal (SIGHUP under nohup, SIGINT in a shell's background) stays ignored.
    ///
    /// # Errors
    /// `/proc` cannot be read, or a handler cannot be installed.
    pub(crate) fn listen(to: &[Signal]) -> io::Result<Self> {
        let mut streams = Vec::new();
        for each in not_ignored(to)? {
            streams.push((each, signal(SignalKind::from_raw(each.as_raw()))?));
        }
        Ok(Self { streams })
    }

    /// Waits for a signal. Pending signals are returned in the order given to [`Self::listen`].
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, stream) in &mut self.streams {
                if stream.poll_recv(context) == Poll::Ready(Some(())) {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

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

/// Leaves out the signals that this process ignores.
fn not_ignored(signals: &[Signal]) -> io::Result<Vec<Signal>> {
    let ignored = IgnoredSignals::read()?;
    let is_delivered = |each: &Signal| !ignored.contains(each.as_raw());
    Ok(signals.iter().copied().filter(is_delivered).collect())
}

/// Installs handlers that do nothing. In programs that this process starts, a handled signal reverts to its default
/// action, whereas an ignored one stays ignored.
pub(crate) fn reset_for_children(signals: &[Signal]) -> io::Result<()> {
    // tokio never removes a handler.
    signals
        .iter()
        .try_for_each(|each| signal(SignalKind::from_raw(each.as_raw())).map(drop))
}

/// The signals that interrupt a command, by priority.
const ENDS: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::HUP];

/// Runs a future until it completes or a signal arrives. After a signal the exit status is 128 plus its number.
///
/// # Errors
/// The future's error, or that of [`Signals::listen`].
pub(crate) async fn until_interrupted(
    running: impl Future<Output = Result<(), CommandError>>,
) -> Result<ExitCode, CommandError> {
    let mut signals = Signals::listen(&ENDS).map_err(CommandError::Runtime)?;
    tokio::select! {
        ended = running => ended.map(|()| ExitCode::SUCCESS),
        signal = signals.next() => {
            let number = u8::try_from(signal.as_raw()).unwrap_or_default();
            Ok(ExitCode::from(128 + number))
        }
    }
}
