//! The process that terminates a command when its lock is lost, even if `dlm lock` itself is stopped or killed.
//!
//! `dlm lock` starts the watchdog, which starts the command as the leader of a new process group. A socket ([`link`])
//! carries heartbeats and orders to the watchdog, and the command's state back. [`watch`] makes the decisions; this
//! file has only the blocking threads and the system calls.
//!
//! The watchdog is the command's parent. So the group id cannot be reused until the watchdog reaps the command, and the
//! watchdog misses no event if `dlm lock` is stopped or killed.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitId, WaitIdOptions};
use rustix::time::{ClockId, clock_gettime};

use self::link::{Ending, Order, Report};
use self::watch::{Action, Input, Watch};

pub(crate) mod link;
pub(crate) mod terminal;
pub(crate) mod watch;

/// Started under this name, the program runs as the watchdog and skips the normal command-line parsing.
pub(crate) const NAME: &str = "dlm-watchdog";

/// How often the watchdog checks whether a signalled group is gone.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// An event from the `read` or `wait` thread.
enum ThreadEvent {
    Order(Order),
    Closed,
    Stopped(i32),
    Ended(Ending),
}

/// Runs the watchdog until the command ends. `arguments` are the process group of `dlm lock`, which gets the terminal
/// back, followed by the command.
pub(crate) fn main(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    // Cosmetic: process listings would otherwise show the executable's name.
    let _ = rustix::thread::set_name(c"dlm-watchdog");
    let group = arguments.next().and_then(|group| terminal::pid(&group));
    let (Some(group), Some(program)) = (group, arguments.next()) else {
        eprintln!("{NAME}: this is a part of dlm lock; do not start it directly");
        return ExitCode::from(2);
    };
    let mut command = Command::new(program);
    command.args(arguments);
    match guard(command, group) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{NAME}: {error}");
            ExitCode::FAILURE
        }
    }
}

fn guard(mut command: Command, lender: Pid) -> io::Result<()> {
    let link = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (stdin, Order::Heartbeat(limits)) = link::receive_stdin(&link)? else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let orders = link.try_clone()?;
    // The command must not inherit this setting from the keeper.
    terminal::allow_from_background(false);
    let started = command.stdin(stdin).process_group(0).spawn();
    terminal::allow_from_background(true);
    // `command` would keep the child's standard input open.
    drop(command);
    let child = match started {
        Ok(child) => child,
        Err(error) => {
            let errno = error.raw_os_error().unwrap_or(Errno::INVAL.raw_os_error());
            return Report::NotStarted(errno).send(&link);
        }
    };
    let group = Pid::from_child(&child);
    end_on_panic(group);
    // If `dlm lock` is gone, the reading thread detects that.
    let _ = Report::Running(group).send(&link);

    let (sender, seen) = mpsc::channel();
    // Keep `sender` alive, so that `recv_timeout` still blocks after both threads have ended.
    let (reading, waiting) = (sender.clone(), sender.clone());
    thread::spawn(move || read(&orders, &reading));
    thread::spawn(move || wait(group, &waiting));
    Guard {
        link,
        group,
        lender,
        ending: None,
        watch: Watch::new(now(), limits),
    }
    .run(&seen);
    Ok(())
}

/// Makes a panic in any thread kill the command and exit, because the watchdog needs all its threads.
fn end_on_panic(group: Pid) {
    let say = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let _ = process::kill_process_group(group, Signal::KILL);
        say(panic);
        std::process::exit(1);
    }));
}

/// Reads a clock that keeps running while the machine sleeps, as leases do.
fn now() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    Duration::try_from(now).expect("time since the machine started")
}

fn read(link: &UnixStream, to: &Sender<ThreadEvent>) {
    while let Ok(order) = Order::receive(link) {
        if to.send(ThreadEvent::Order(order)).is_err() {
            return;
        }
    }
    // This fails only if the main loop has ended.
    let _ = to.send(ThreadEvent::Closed);
}

/// Reports when the command stops or ends. Does not reap it, so that its process and group id cannot be reused yet.
fn wait(command: Pid, to: &Sender<ThreadEvent>) {
    let either = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
    loop {
        let status = match process::waitid(WaitId::Pid(command), either) {
            Ok(Some(status)) => status,
            Ok(None) | Err(Errno::INTR) => continue,
            Err(error) => unreachable!("only this process waits for its child: {error}"),
        };
        let seen = if let Some(signal) = status.stopping_signal() {
            let taken = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
            // It may have been continued or killed meanwhile.
            let _ = process::waitid(WaitId::Pid(command), taken);
            ThreadEvent::Stopped(signal)
        } else if let Some(status) = status.exit_status() {
            ThreadEvent::Ended(Ending::Exited(status))
        } else {
            ThreadEvent::Ended(Ending::Killed(status.terminating_signal().unwrap_or(0)))
        };
        let last = matches!(seen, ThreadEvent::Ended(_));
        if to.send(seen).is_err() || last {
            return;
        }
    }
}

struct Guard {
    link: UnixStream,
    group: Pid,
    /// The group that has lent the command the terminal.
    lender: Pid,
    ending: Option<Ending>,
    watch: Watch,
}

impl Guard {
    fn run(mut self, seen: &Receiver<ThreadEvent>) {
        let mut actions = Vec::new();
        while !self.watch.is_over() {
            // The channel's timeout excludes system sleep, so wait in short intervals.
            let longest = if self.is_group_gone() {
                Duration::ZERO
            } else if self.ending.is_some() {
                LOOK_INTERVAL
            } else {
                watch::HEARTBEAT_INTERVAL
            };
            let left = self.watch.deadline().saturating_sub(now());
            let input = match seen.recv_timeout(left.min(longest)) {
                Ok(ThreadEvent::Order(order)) => {
                    if let Order::Heartbeat(_) = order {
                        self.report(Report::Alive);
                    }
                    Input::Order(order)
                }
                Ok(ThreadEvent::Closed) => Input::Closed,
                Ok(ThreadEvent::Stopped(signal)) => {
                    self.report(Report::Stopped(signal));
                    Input::Clock
                }
                Ok(ThreadEvent::Ended(ending)) => {
                    self.ending = Some(ending);
                    Input::CommandEnded
                }
                Err(_) if self.is_group_gone() => Input::GroupGone,
                Err(_) => Input::Clock,
            };
            self.watch.step(now(), input, &mut actions);
            for action in actions.drain(..) {
                self.act(action);
            }
        }
        let ending = self.ending.expect("it is over only when the command is");
        self.report(Report::Ended(ending));
    }

    fn act(&self, action: Action) {
        match action {
            Action::Signal(signal) => self.signal(signal),
            Action::ReportSilence => self.report(Report::Silence),
            Action::ReportNotRenewed => self.report(Report::NotRenewed),
            Action::ReportFinished => self.report(Report::Finished),
            Action::LeaveSession => {
                // The leader of a group cannot begin a session, so this process joins the keeper's group first.
                let _ = process::setpgid(None, process::getppid()).and_then(|()| process::setsid());
            }
            Action::WaitForCommand => {
                terminal::hand_over(self.group, self.lender);
                // The status is already known. Reaping frees the process id.
                let _ = process::waitpid(Some(self.group), process::WaitOptions::empty());
            }
        }
    }

    fn signal(&self, signal: Signal) {
        // This fails only if no process is left to signal.
        let _ = process::kill_process_group(self.group, signal);
    }

    /// Returns whether the command was reaped and its group is empty. The id stays reserved while the group has a
    /// member. A freed id is reused only after ids wrap around, which takes longer than this polling lasts.
    fn is_group_gone(&self) -> bool {
        self.ending.is_some() && process::test_kill_process_group(self.group) == Err(Errno::SRCH)
    }

    fn report(&self, report: Report) {
        // If `dlm lock` is gone, the report is not needed.
        let _ = report.send(&self.link);
    }
}
