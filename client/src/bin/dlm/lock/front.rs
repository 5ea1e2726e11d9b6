//! `dlm lock` on a terminal: the process that represents the user's command in the shell's job.
//!
//! Job control conflicts with holding a lock. A shell considers a job stopped only if the shell's own child is stopped,
//! but a stopped process cannot renew a session. So `dlm lock` splits in two. This process, the *front*, belongs to the
//! job. A second process, the *keeper*, holds the lock, is outside the job, and never stops. The keeper runs the
//! command under a *watchdog* process, which terminates the command if the lock is lost.
//!
//! The front passes the job's signals and terminal to the command, stops when the command stops, and exits with the
//! command's status. The safety of the lock does not depend on the front.
//!
//! If the command is the whole job, it has the terminal from the start. In a pipeline or script, the terminal goes to
//! the process group that was last stopped for using it, so that a pager gets its keys and a script gets Ctrl-C.
//!
//! If both the command and another process of a script read from the terminal, the shell may report the script as
//! stopped, and `fg` continues it. Without a terminal there is no front, and SIGTSTP does not stop `dlm lock`.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::{env, io};

use nix::sys::signalfd::SignalFd;
use rustix::fs::{FileType, fstat};
use rustix::process::{
    Pid, Signal, getpgid, getpgrp, getpid, getsid, kill_current_process_group, kill_process,
    kill_process_group,
};
use tokio::io::unix::AsyncFd;

use super::caller::ENDING;
use crate::error::CommandError;
use crate::signals;
use crate::watchdog::descendants::KEEPER;
use crate::watchdog::link::{self, Ending, Link, Order, Report};
use crate::watchdog::processes::{descends, is_stopped, lineage};
use crate::watchdog::terminal;
use crate::watchdog::watch::INTERRUPTS;

/// The path of the running program, even if its file has been replaced or removed.
pub(super) const THIS_PROGRAM: &str = "/proc/self/exe";

const JOB_CONTROL: [Signal; 5] = [
    Signal::CONT,
    Signal::TSTP,
    Signal::TTIN,
    Signal::TTOU,
    Signal::WINCH,
];

struct Front {
    keeper: Link,
    /// The signals are blocked and not handled, so that they can still stop or end this process.
    signals: AsyncFd<SignalFd>,
    /// The command and its process group, once it runs.
    command: Option<Pid>,
    /// The command gets the terminal whenever the job does.
    wants_terminal: bool,
    /// The command has the terminal, so the rest of the job does not receive Ctrl-C.
    terminal_lent: bool,
    /// The last signal that was forwarded to end the command.
    forwarded: Option<Signal>,
}

/// Runs this command line again as the keeper, and represents the command until the keeper exits.
pub(super) async fn run() -> Result<ExitCode, CommandError> {
    let start = || -> io::Result<_> {
        signals::reset_for_children(&[Signal::CHILD])?;
        let (ours, theirs) = UnixStream::pair()?;
        link::send_stdin(&ours, io::stdin().as_fd(), Order::Suspended(false))?;
        let keeper = Command::new(THIS_PROGRAM)
            .arg0(KEEPER)
            .args(env::args_os().skip(1))
            .stdin(OwnedFd::from(theirs))
            .process_group(0)
            .spawn()?;
        // Block signals only after the spawn, or the command would inherit the mask.
        Ok((keeper, Front::new(ours)?))
    };
    let (mut keeper, mut front) = start().map_err(CommandError::Watchdog)?;
    let ending = front.follow().await;
    let Front {
        terminal_lent,
        forwarded,
        ..
    } = front;
    drop(front);
    let status = keeper.wait().map_err(CommandError::Watchdog)?;
    if let Some(Ending::Killed(signal)) = ending
        && let Some(signal) = Signal::from_named_raw(signal)
    {
        die_by(signal, terminal_lent && forwarded != Some(signal));
    }
    let code = status.code().ok_or(CommandError::WatchdogDied)?;
    Ok(Ending::Exited(code).exit_code())
}

/// Returns whether the front is the whole job: it leads the process group and does not write to a pipeline.
pub(super) fn is_whole_job(front: Pid) -> bool {
    let mut outputs = [fstat(io::stdout()), fstat(io::stderr())]
        .into_iter()
        .flatten();
    // ksh uses sockets for its pipelines.
    let is_pipe = |kind| matches!(kind, FileType::Fifo | FileType::Socket);
    getpgid(Some(front)) == Ok(front)
        && !outputs.any(|output| is_pipe(FileType::from_raw_mode(output.st_mode)))
}

impl Front {
    fn new(keeper: UnixStream) -> io::Result<Self> {
        let signals = signals::block(&[&ENDING[..], &JOB_CONTROL].concat())?;
        #[allow(
            deprecated,
            reason = "it is sound for a type that owns its descriptor, and its successor needs unsafe code"
        )]
        let signals = AsyncFd::new(signals)?;
        Ok(Self {
            keeper: Link::new(keeper)?,
            signals,
            command: None,
            wants_terminal: is_whole_job(getpid()),
            terminal_lent: false,
            forwarded: None,
        })
    }

    /// Tracks the command until the keeper is done. Returns how the command ended, or `None` if the keeper failed.
    async fn follow(&mut self) -> Option<Ending> {
        loop {
            tokio::select! {
                biased;
                Ok(mut ready) = self.signals.readable() => {
                    ready.clear_ready();
                    self.handle_pending_signals();
                }
                message = self.keeper.receive() => match Report::parse(message?).ok()? {
                    Report::Running(command) => self.command = Some(command),
                    Report::Stopped(signal) => {
                        // A pending signal may continue the command.
                        self.handle_pending_signals();
                        self.on_command_stopped(Signal::from_named_raw(signal).unwrap_or(Signal::STOP));
                    }
                    Report::Ended(ending) => return Some(ending),
                    _ => {}
                },
            }
        }
    }

    /// Handles pending signals, and returns whether there were any. Linux delivers lower numbers first, so a stopped
    /// command gets a shell's TERM or HUP before the CONT that follows it.
    fn handle_pending_signals(&mut self) -> bool {
        let mut any = false;
        while let Ok(Some(arrived)) = self.signals.get_mut().read_signal() {
            any = true;
            if let Some(signal) = Signal::from_named_raw(arrived.ssi_signo.cast_signed()) {
                self.handle_signal(signal);
            }
        }
        any
    }

    fn handle_signal(&mut self, signal: Signal) {
        match signal {
            Signal::CONT => self.resume(),
            // Another process of the job was stopped for using the terminal.
            Signal::TTIN | Signal::TTOU if self.take_terminal_back() => {
                self.wants_terminal = false;
                let _ = kill_current_process_group(Signal::CONT);
            }
            Signal::TSTP | Signal::TTIN | Signal::TTOU => match self.command {
                // The command decides whether it stops.
                Some(command) if is_stopped(command) != Some(true) => self.forward(signal),
                _ => self.suspend(signal, false),
            },
            Signal::WINCH => self.forward(signal),
            _ => {
                self.forwarded = Some(signal);
                self.forward(signal);
            }
        }
    }

    fn forward(&self, signal: Signal) {
        // Once the command has ended, its process id may be reused while the watchdog still ends its descendants.
        let Some(command) = self.command.filter(|&it| descends(it, getpid())) else {
            return self.keeper.send(Order::Signal(signal).message());
        };
        // These fail only if the command has just ended. The watchdog gets the signal first, so that it knows why the
        // command ends.
        if let Some(watchdog) = lineage(command)
            .nth(1)
            .filter(|_| INTERRUPTS.contains(&signal))
        {
            let _ = kill_process(watchdog, signal);
        }
        let _ = kill_process_group(command, signal);
    }

    /// Acts on the report that the command was stopped, unless it has been continued since.
    fn on_command_stopped(&mut self, signal: Signal) {
        if self.command.and_then(is_stopped) == Some(false) {
            return;
        }
        let for_terminal = matches!(signal, Signal::TTIN | Signal::TTOU);
        let by_key = signal == Signal::TSTP && self.command_foreground_group().is_some();
        self.wants_terminal |= for_terminal;
        if for_terminal && self.take_terminal_back() {
            self.resume();
        } else {
            // The terminal would have sent its signal to all of the job.
            self.suspend(signal, for_terminal || by_key);
        }
    }

    /// Stops this process or its whole job, and returns when it is continued.
    fn suspend(&mut self, signal: Signal, whole_job: bool) {
        self.take_terminal_back();
        self.keeper
            .send(Order::Suspended(self.command.is_some()).message());
        raise(signal, whole_job);
        self.keeper.send(Order::Suspended(false).message());
        if !self.handle_pending_signals() {
            // No CONT came, so this process never stopped: the kernel does not stop a job whose shell is gone.
            if signal == Signal::TSTP {
                self.resume();
            } else {
                self.keeper.send(Order::Orphaned.message());
            }
        }
    }

    fn resume(&mut self) {
        if let Some(command) = self.command.filter(|_| self.wants_terminal) {
            terminal::hand_over(getpgrp(), command);
        }
        self.terminal_lent = self.command_foreground_group().is_some();
        self.forward(Signal::CONT);
    }

    /// Returns the terminal's foreground process group if it is the command's, or one that the command has started.
    fn command_foreground_group(&self) -> Option<Pid> {
        let command = self.command?;
        terminal::foreground().filter(|&group| descends(group, command))
    }

    /// Takes the terminal from the command, and returns whether the job has it now.
    fn take_terminal_back(&mut self) -> bool {
        if let Some(group) = self.command_foreground_group() {
            terminal::hand_over(group, getpgrp());
        }
        self.terminal_lent = false;
        terminal::foreground() == Some(getpgrp())
    }
}

/// Kills this process with the command's signal if a shell would treat that differently from an exit status: a shell
/// leaves a loop only after a death by INT, and names the signal that ended a job. `job_missed_it` means that the
/// command had the terminal and the job did not get the signal.
fn die_by(signal: Signal, job_missed_it: bool) {
    if getsid(None) == Ok(getpid()) {
        return;
    }
    match signal {
        Signal::INT => raise(signal, job_missed_it),
        Signal::HUP if job_missed_it && terminal::foreground().is_none() => raise(signal, true),
        Signal::HUP | Signal::TERM | Signal::KILL if getpgrp() == getpid() => raise(signal, false),
        _ => {}
    }
}

/// Sends a signal to this process or its whole job, and lets it take its default action here.
fn raise(signal: Signal, whole_job: bool) {
    // A process may always signal itself, and the set is valid.
    let _ = if whole_job {
        kill_current_process_group(signal)
    } else {
        kill_process(getpid(), signal)
    };
    let one = signals::set(&[signal]);
    let _ = one.thread_unblock().and_then(|()| one.thread_block());
}
