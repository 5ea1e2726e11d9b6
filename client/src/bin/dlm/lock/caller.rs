//! The signal handling of `dlm lock`, in the process that holds the lock. It converts the user's signals into messages
//! (`Order`) for the *watchdog*, the child process that runs the user's command.
//!
//! On a terminal, the user may suspend the shell's job, but a stopped process could not renew the lock. So the process
//! in the job, the *front* (`front.rs`), leaves the lock to a second process outside the job, the *keeper*. This file
//! then runs in the keeper, and also receives the messages that the front sends over a socket, the *link*.

use std::future::pending;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;

use glockwork_common::signals::Signals;
use rustix::net::sockopt::socket_peercred;
use rustix::process::{Pid, Signal, getpgid, getpid, kill_process};
use tokio::time::timeout;

use crate::watchdog::link::{self, Ending, Link, Order, Report};
use crate::watchdog::processes::is_stopped;
use crate::watchdog::watch::HEARTBEAT_INTERVAL;
use crate::{signals, warning};

/// The signals that end the wait for the lock, and are passed on once the command runs.
pub(super) const ENDING: [Signal; 7] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::TERM,
];

/// The connection to the user who started `dlm lock`: signals and, on a terminal, the front.
pub(super) struct Caller {
    signals: Signals,
    /// The process group that `dlm lock` was started in.
    pub(super) job: Pid,
    front: Option<Front>,
}

struct Front {
    link: Link,
    process: Pid,
    /// Whether the front has stopped itself because the command was stopped.
    suspended: bool,
}

impl Caller {
    /// Starts listening. The keeper's standard input is its link to the front, until this function replaces it with the
    /// front's standard input.
    pub(super) fn listen(is_keeper: bool) -> io::Result<Self> {
        // A watchdog that ignores CHLD never learns the command's status.
        signals::reset_for_children(&[Signal::CHILD])?;
        let mut caller = Self {
            signals: Signals::listen(&[&ENDING[..], &[Signal::CONT, Signal::TSTP]].concat())?,
            // A group whose leader is outside this PID namespace has no id here.
            job: Pid::from_raw(nix::unistd::getpgrp().as_raw()).unwrap_or_else(getpid),
            front: None,
        };
        if is_keeper {
            // The front gives the command the terminal when TTIN or TTOU has stopped the command for using it. bash
            // ignores both signals in `$(...)`, and the command must not inherit that.
            signals::reset_for_children(&[Signal::TTIN, Signal::TTOU])?;
            let link = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
            let (stdin, _) = link::receive_stdin(&link)?;
            nix::unistd::dup2(stdin.as_raw_fd(), io::stdin().as_raw_fd())?;
            let process = socket_peercred(&link)?.pid;
            // If the front is already gone, the link will report that.
            caller.job = getpgid(Some(process)).unwrap_or(caller.job);
            caller.front = Some(Front {
                link: Link::new(link)?,
                process,
                suspended: false,
            });
        }
        Ok(caller)
    }

    pub(super) fn front(&self) -> Option<Pid> {
        self.front.as_ref().map(|front| front.process)
    }

    /// Waits for the next message for the watchdog. Dropping the future loses no message.
    pub(super) async fn next(&mut self) -> Order {
        loop {
            tokio::select! {
                signal = self.signals.next() => match signal {
                    // A stopped process could not renew the session.
                    Signal::TSTP => warning::say("dlm lock cannot be suspended without a terminal; it keeps running"),
                    signal => return Order::Signal(signal),
                },
                order = next_order_from(&mut self.front) => return order,
            }
        }
    }

    /// Waits for a signal that would end a process that does not handle it.
    pub(super) async fn next_fatal_signal(&mut self) -> Signal {
        loop {
            if let Order::Signal(signal) = self.next().await
                && (ENDING.contains(&signal) || signal == Signal::KILL)
            {
                return signal;
            }
        }
    }

    pub(super) fn report(&self, report: Report) {
        if let Some(front) = &self.front {
            front.link.send(report.message());
        }
    }

    /// Handles a front that is stopped although the command is running, which has two causes:
    ///
    /// - The front stopped itself along with the command, and only the command was continued. This continues the front.
    /// - The front got STOP, which it cannot catch and pass on. This returns a message that stops the command too.
    pub(super) fn sync_stop_state(&self, command: Pid) -> Option<Order> {
        let front = self.front.as_ref()?;
        if is_stopped(command)? || !is_stopped(front.process)? {
            return None;
        }
        if front.suspended {
            let _ = kill_process(front.process, Signal::CONT);
        }
        (!front.suspended).then_some(Order::Signal(Signal::STOP))
    }

    /// Reports the command's end to the front. The front may be stopped, so it gets CONT until it has closed the link.
    pub(super) async fn finish(self, ending: Option<Ending>) {
        let Some(mut front) = self.front else { return };
        if let Some(ending) = ending {
            front.link.send(Report::Ended(ending).message());
        }
        front.link.finish().await;
        while timeout(HEARTBEAT_INTERVAL, front.link.receive()).await != Ok(None) {
            let _ = kill_process(front.process, Signal::CONT);
        }
    }
}

async fn next_order_from(slot: &mut Option<Front>) -> Order {
    let Some(front) = slot else {
        return pending().await;
    };
    while let Some(order) = front.link.receive().await.and_then(Order::parse) {
        match order {
            Order::Suspended(suspended) => front.suspended = suspended,
            order => return order,
        }
    }
    // The front was killed, and that signal was meant for the command.
    *slot = None;
    Order::Signal(Signal::KILL)
}
