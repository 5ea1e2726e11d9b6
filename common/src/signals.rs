//! Receives signals on a Tokio runtime. A signal that the process ignores stays ignored, such as SIGHUP under `nohup`,
//! or SIGINT in a shell's background job.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use procfs::process::Process;
pub use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

/// The signals that interrupt a command, by priority.
pub const INTERRUPTS: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::HUP];

/// The signals that have arrived since [`Signals::listen`].
#[derive(Debug)]
pub struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
}

impl Signals {
    /// Installs handlers for those of the signals that are not ignored.
    ///
    /// # Errors
    /// `/proc` cannot be read, or a handler cannot be installed.
    pub fn listen(to: &[Signal]) -> io::Result<Self> {
        Self::listen_even_if_ignored(&not_ignored(to)?)
    }

    /// Installs handlers for all of the signals, as a daemon does.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub fn listen_even_if_ignored(to: &[Signal]) -> io::Result<Self> {
        let listen = |each: &Signal| Ok((*each, signal(SignalKind::from_raw(each.as_raw()))?));
        let streams = to.iter().map(listen).collect::<io::Result<_>>()?;
        Ok(Self { streams })
    }

    /// Waits for a signal. Pending signals are returned in the order given to [`Self::listen`].
    pub async fn next(&mut self) -> Signal {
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

/// Leaves out the signals that this process ignores.
///
/// # Errors
/// `/proc` cannot be read.
pub fn not_ignored(signals: &[Signal]) -> io::Result<Vec<Signal>> {
    let stat = Process::myself().and_then(|process| process.stat());
    let ignored = stat.map_err(io::Error::other)?.sigignore;
    let is_delivered = |each: &Signal| ignored >> (each.as_raw() - 1) & 1 == 0;
    Ok(signals.iter().copied().filter(is_delivered).collect())
}
