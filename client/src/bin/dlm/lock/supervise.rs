//! The part of `dlm lock` that starts the *watchdog*, and sends it heartbeats with the session's lease. The watchdog is
//! a child process that runs the user's command, and ends it if the lock is lost or the heartbeats stop.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use dlm_locks::{Client, Guard, Lease};
use glock_core::session::Loss;
use rustix::process::{Pid, Signal};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::caller::Caller;
use super::front::{self, THIS_PROGRAM};
use crate::error::CommandError;
use crate::warning;
use crate::watchdog::descendants::{self, DYING_MAX, Descendants, POLL_INTERVAL, Scope, WATCHDOG};
use crate::watchdog::link::{self, Ending, Link, Order, Report};
use crate::watchdog::{terminal, watch};

/// These variables are set only if the lock has a value block.
pub(super) const VALUE: &str = "GLOCKWORK_VALUE";
pub(super) const VALUE_VALID: &str = "GLOCKWORK_VALUE_VALID";

/// How many heartbeats in a row the watchdog may fail to acknowledge: three seconds' worth. This is a count and not a
/// timeout, because a timeout would also expire while this process is suspended, and the watchdog would wrongly count
/// as hung.
const UNANSWERED_MAX: u32 = 20;

pub(super) enum CommandOutcome {
    /// The command has ended by itself, and the lock was held all the time as far as is known.
    Ended(Ending),
    /// The lock was lost, and the command was ended.
    Lost,
    /// This process was stopped for too long, and the command was ended.
    Silent,
    /// The session could not be renewed for too long, and the command was ended.
    NotRenewed,
    /// The command had to be ended for this reason, but some of its processes survived. The user has got their list.
    Outlived(&'static str),
}

/// A command under a watchdog.
pub(super) struct Supervised<'a> {
    link: Link,
    watchdog: Child,
    /// This process adopts the command's processes if the watchdog dies.
    descendants: Descendants,
    /// The link to the user who started `dlm lock`, from which signals for the command arrive.
    caller: &'a mut Caller,
    /// The command's process group.
    group: Option<Pid>,
    /// The last lease that the session had.
    lease: Lease,
    /// The heartbeats that the watchdog has not acknowledged yet.
    unanswered: u32,
    /// The command has exited by itself; its children may still be running.
    finished: bool,
    /// This process has killed the command, without the watchdog's knowledge.
    killed: bool,
    /// This flag and the next three record the causes of the `CommandOutcome` variants with the same names.
    lost: bool,
    silent: bool,
    not_renewed: bool,
    outlived: bool,
    program: OsString,
}

impl<'a> Supervised<'a> {
    /// Starts the command with `environment` added to this process's. Removes the value variables of an outer `dlm
    /// lock`. `session` goes on the watchdog's command line, where a nested `dlm lock` finds it.
    ///
    /// # Errors
    /// The watchdog cannot be started. [`Self::run`] reports a command that cannot be started.
    pub(super) fn start(
        command: &[OsString],
        environment: &[(&str, OsString)],
        session: &str,
        lease: Lease,
        caller: &'a mut Caller,
    ) -> Result<Self, CommandError> {
        let job = caller.job.as_raw_pid().to_string();
        let is_whole_job = caller.front().is_some_and(front::is_whole_job);
        let in_foreground = is_whole_job.then_some([THIS_PROGRAM, terminal::IN_FOREGROUND, &job]);
        let start = || -> io::Result<_> {
            let descendants = Descendants::adopt()?;
            let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
            // Send standard input and a heartbeat before the spawn: the watchdog expects them as its first message.
            link::send_stdin(&ours, io::stdin().as_fd(), heartbeat(lease))?;
            let watchdog = Command::new(THIS_PROGRAM)
                .arg0(WATCHDOG)
                .args([session, &job])
                .args(in_foreground.iter().flatten())
                .args(command)
                .env_remove(VALUE)
                .env_remove(VALUE_VALID)
                .envs(environment.iter().map(|(name, value)| (name, value)))
                .stdin(Stdio::from(OwnedFd::from(theirs)))
                // The watchdog must not get the terminal's signals.
                .process_group(0)
                .spawn()?;
            Ok((Link::new(ours)?, watchdog, descendants))
        };
        let (link, watchdog, descendants) = start().map_err(CommandError::Watchdog)?;
        Ok(Self {
            link,
            watchdog,
            descendants,
            caller,
            group: None,
            lease,
            unanswered: 0,
            finished: false,
            killed: false,
            lost: false,
            silent: false,
            not_renewed: false,
            outlived: false,
            program: command.first().cloned().unwrap_or_default(),
        })
    }

    /// Keeps the watchdog informed until the command has ended.
    ///
    /// # Errors
    /// The command could not be started, or the watchdog died.
    pub(super) async fn run(
        mut self,
        client: &Client,
        guard: &mut Guard,
    ) -> Result<CommandOutcome, CommandError> {
        let mut heartbeats = interval(watch::HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.unanswered <= UNANSWERED_MAX {
            tokio::select! {
                // Handle the watchdog's reports first: a lock that is lost after the command has ended must not count
                // as a failure.
                biased;
                message = self.link.receive() => {
                    let Some(Ok(report)) = message.map(Report::parse) else { break };
                    if let Some(outcome) = self.handle_report(report)? {
                        return Ok(outcome);
                    }
                }
                order = self.caller.next() => self.forward(order),
                wanted = guard.blocked(), if !self.lost => {
                    // Ignore blocking callbacks: the command keeps the lock until it ends. `None` means that the
                    // session is over.
                    if wanted.is_none() {
                        self.on_lock_lost();
                        self.send_heartbeat(client);
                    }
                }
                _ = heartbeats.tick() => self.send_heartbeat(client),
            }
        }
        self.kill_without_watchdog().await
    }

    /// Sends the watchdog a heartbeat. Also kills the command if the lock is lost and the lease has run out.
    fn send_heartbeat(&mut self, client: &Client) {
        match client.lease() {
            Ok(lease) => self.lease = lease,
            Err(lost) => {
                // The lease is over even if the watchdog's clock, `CLOCK_BOOTTIME`, disagrees: that clock may have
                // missed a pause of the virtual machine, which the session has detected.
                if lost.why == Loss::Lease.to_string() {
                    self.lease.ends = Duration::ZERO;
                }
                self.on_lock_lost();
            }
        }
        self.send_order(heartbeat(self.lease));
        // Count no missed heartbeats before the command runs: starting it from a slow disk can take arbitrarily long.
        let Some(group) = self.group else { return };
        self.unanswered += 1;
        if self.lost && self.lease.left().is_zero() {
            // The watchdog kills the command too, unless it hangs.
            let scope = if self.finished {
                Scope::Group
            } else {
                Scope::All
            };
            let watchdog = Pid::from_child(&self.watchdog);
            self.descendants.kill(group, scope, Some(watchdog));
            self.killed = true;
        }
        let is_ending = self.lost || self.silent || self.not_renewed;
        if !is_ending && let Some(order) = self.caller.sync_stop_state(group) {
            self.send_order(order);
        }
    }

    fn forward(&self, order: Order) {
        self.send_order(order);
        if let Order::Signal(Signal::HUP | Signal::INT | Signal::QUIT | Signal::TERM) = order {
            // The signal's sender sees a running `dlm lock`, and cannot know that the command is stopped.
            self.send_order(Order::Signal(Signal::CONT));
        }
    }

    fn on_lock_lost(&mut self) {
        self.lost = true;
        self.send_order(Order::Lost);
    }

    fn send_order(&self, order: Order) {
        self.link.send(order.message());
    }

    fn handle_report(&mut self, report: Report) -> Result<Option<CommandOutcome>, CommandError> {
        match report {
            Report::Running(group) => {
                self.group = Some(group);
                self.caller.report(report);
            }
            Report::Alive => self.unanswered = 0,
            Report::Finished => self.finished = !self.killed,
            Report::NotStarted(errno) => {
                self.reap();
                return Err(CommandError::NotStarted {
                    program: self.program.to_string_lossy().into_owned(),
                    source: io::Error::from_raw_os_error(errno),
                });
            }
            Report::Stopped(_) => self.caller.report(report),
            Report::Silence => self.silent = true,
            Report::NotRenewed => self.not_renewed = true,
            Report::Outlived => self.outlived = true,
            Report::Ended(ending) => {
                self.reap();
                return Ok(Some(match () {
                    () if self.finished => CommandOutcome::Ended(ending),
                    () if self.outlived && (self.lost || self.silent || self.not_renewed) => {
                        CommandOutcome::Outlived("the lock was lost or could not be renewed")
                    }
                    () if self.lost => CommandOutcome::Lost,
                    () if self.silent => CommandOutcome::Silent,
                    () if self.not_renewed => CommandOutcome::NotRenewed,
                    () => CommandOutcome::Ended(ending),
                }));
            }
        }
        Ok(None)
    }

    fn reap(&mut self) {
        // The watchdog exits after its last report. A failure to reap it is harmless.
        let _ = self.watchdog.wait();
    }

    /// Kills the command, which must not outlive a dead or hung watchdog.
    async fn kill_without_watchdog(mut self) -> Result<CommandOutcome, CommandError> {
        let _ = self.watchdog.kill();
        // If the watchdog has not reported the command's group, use an empty one. Each process is then signalled
        // singly.
        let watchdog = Pid::from_child(&self.watchdog);
        let group = self.group.unwrap_or(watchdog);
        self.descendants
            .terminate(group, Scope::All, None, Some(watchdog));
        sleep(self.lease.left().min(watch::TERM_TO_KILL)).await;
        let give_up_at = Instant::now() + DYING_MAX;
        let survivors = loop {
            descendants::reap();
            let survivors = self.descendants.kill(group, Scope::All, None);
            if !survivors.are_dying || Instant::now() >= give_up_at {
                break survivors;
            }
            sleep(POLL_INTERVAL).await;
        };
        terminal::hand_over(group, self.caller.job);
        if !survivors.are_any() {
            return Err(CommandError::WatchdogDied);
        }
        warning::say(survivors);
        Ok(CommandOutcome::Outlived("the watchdog was killed or hung"))
    }
}

fn heartbeat(lease: Lease) -> Order {
    Order::Heartbeat(watch::limits(lease.ends, lease.whole))
}
