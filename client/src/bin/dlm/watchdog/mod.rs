//! The process that terminates a command when its lock is lost, even if `dlm lock` itself is stopped or killed.
//!
//! `dlm lock` starts the watchdog, which starts the command as the leader of a new process group. A socket ([`link`])
//! carries heartbeats and other messages to the watchdog, and the command's state back. [`watch`] makes the decisions;
//! this file has only the blocking threads and the system calls.
//!
//! The watchdog is the command's parent, and adopts its orphans ([`descendants`]). So it misses no event and no process
//! if `dlm lock` is stopped or killed. On a terminal, `dlm lock` is two processes: the front, which is the shell's job,
//! and the keeper, which holds the lock and starts the watchdog.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use nix::sys::signalfd::SignalFd;
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitId, WaitIdOptions};
use rustix::time::{ClockId, clock_gettime};

use self::descendants::{Descendants, POLL_INTERVAL, Survivors, TERMINATE, WATCHDOG};
use self::link::{Ending, Order, Report};
use self::watch::{Action, Input, Watch};
use crate::{signals, warning};

pub(crate) mod descendants;
pub(crate) mod link;
pub(crate) mod processes;
pub(crate) mod terminal;
pub(crate) mod watch;

/// An event from one of the blocking threads.
enum ThreadEvent {
    Order(Order),
    Closed,
    /// The watchdog of an outer `dlm lock` has sent [`TERMINATE`].
    Terminate,
    /// A child has stopped or ended. The thread waits until this is dropped.
    Child(Sender<()>),
}

/// Runs the watchdog until the command ends. `arguments` are a name for the session, the process group that gets the
/// terminal back, and the command. The name is unused here: a nested `dlm lock` reads it from our command line.
pub(crate) fn main(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    // Cosmetic: process listings would otherwise show the executable's name.
    let _ = rustix::thread::set_name(c"dlm-watchdog");
    let group = arguments.nth(1).and_then(|group| terminal::pid(&group));
    let (Some(group), Some(program)) = (group, arguments.next()) else {
        eprintln!("{WATCHDOG}: this is a part of dlm lock; do not start it directly");
        return ExitCode::from(2);
    };
    let mut command = Command::new(program);
    command.args(arguments);
    match supervise(command, group) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{WATCHDOG}: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Starts the command and supervises it until it ends. The socket to `dlm lock` is this process's standard input.
fn supervise(mut command: Command, job_group: Pid) -> io::Result<()> {
    let link = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (stdin, Order::Heartbeat(limits)) = link::receive_stdin(&link)? else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let orders = link.try_clone()?;
    let descendants = Descendants::adopt()?;
    // The command must not inherit the keeper's blocked SIGTTOU.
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
    let interrupts = signals::block(&watch::INTERRUPTS)?;
    let terminate = signals::set(&[TERMINATE]);
    terminate.thread_block()?;
    // If `dlm lock` is gone, the reading thread detects that.
    let _ = Report::Running(group).send(&link);

    let (sender, events) = mpsc::channel();
    let (reading, waiting) = (sender.clone(), sender.clone());
    thread::spawn(move || read_orders(&orders, &reading));
    thread::spawn(move || wait_for_children(&waiting));
    // This thread never ends, so `recv_timeout` still blocks after the others have ended.
    thread::spawn(
        move || {
            while terminate.wait().is_ok() && sender.send(ThreadEvent::Terminate).is_ok() {}
        },
    );
    Supervisor {
        link,
        group,
        job_group,
        descendants,
        interrupts,
        interrupts_read: now(),
        survivors: None,
        ending: None,
        watch: Watch::new(now(), limits),
    }
    .run(&events);
    Ok(())
}

/// Makes a panic in any thread kill the command and exit, because the watchdog needs all its threads.
fn end_on_panic(group: Pid) {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        descendants::signal_group(group, Signal::KILL);
        default_hook(panic);
        std::process::exit(1);
    }));
}

/// Reads a clock that keeps running while the host is suspended, as leases do.
fn now() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    Duration::try_from(now).expect("boot time is not negative")
}

fn read_orders(link: &UnixStream, to: &Sender<ThreadEvent>) {
    while let Ok(order) = Order::receive(link) {
        if to.send(ThreadEvent::Order(order)).is_err() {
            return;
        }
    }
    // This fails only if the main loop has ended.
    let _ = to.send(ThreadEvent::Closed);
}

/// Reports each time that a child stops or ends, until none is left. Only the main thread reaps children, so that a
/// process id cannot be reused while that thread signals it.
fn wait_for_children(to: &Sender<ThreadEvent>) {
    let either = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
    while process::waitid(WaitId::All, either).err() != Some(Errno::CHILD) {
        let (busy, done) = mpsc::channel();
        if to.send(ThreadEvent::Child(busy)).is_err() {
            return;
        }
        let _ = done.recv();
    }
}

/// The main thread's state. It feeds events to `watch`, and carries out the resulting actions.
struct Supervisor {
    link: UnixStream,
    group: Pid,
    /// The group that has lent the command the terminal.
    job_group: Pid,
    descendants: Descendants,
    /// These signals come from the front, or from a process that signals the whole job.
    interrupts: SignalFd,
    /// When `interrupts` was last found empty.
    interrupts_read: Duration,
    /// The processes that the last KILL has found.
    survivors: Option<Survivors>,
    ending: Option<Ending>,
    watch: Watch,
}

impl Supervisor {
    fn run(mut self, events: &Receiver<ThreadEvent>) {
        while !self.watch.is_over() {
            // The channel's timeout excludes system sleep, so wait in short intervals.
            let longest = match self.ending {
                Some(_) => POLL_INTERVAL,
                None => watch::HEARTBEAT_INTERVAL,
            };
            let left = self.watch.deadline().saturating_sub(now());
            let event = events.recv_timeout(left.min(longest));
            self.read_interrupts();
            match event {
                Ok(ThreadEvent::Order(order)) => {
                    if let Order::Heartbeat(_) = order {
                        self.report(Report::Alive);
                    }
                    self.step(Input::Order(order));
                }
                Ok(ThreadEvent::Closed) => self.step(Input::Closed),
                Ok(ThreadEvent::Terminate) => self.step(Input::Terminate),
                Ok(ThreadEvent::Child(_busy)) => self.reap(),
                Err(_) => self.step(Input::Clock),
            }
            if self.ending.is_some() && descendants::are_gone(self.group, self.watch.scope()) {
                self.survivors = None;
                self.step(Input::Settled);
            } else if self.survivors.as_ref().is_some_and(|it| !it.are_dying) {
                self.step(Input::Settled);
            }
        }
        let ending = self.ending.expect("the command has ended");
        self.report(Report::Ended(ending));
    }

    fn read_interrupts(&mut self) {
        let after = std::mem::replace(&mut self.interrupts_read, now());
        while let Ok(Some(arrived)) = self.interrupts.read_signal() {
            if let Some(signal) = Signal::from_named_raw(arrived.ssi_signo.cast_signed()) {
                self.step(Input::Interrupted { signal, after });
            }
        }
    }

    fn reap(&mut self) {
        for (child, status) in descendants::reap() {
            if child != self.group || self.ending.is_some() {
                continue;
            }
            if let Some(signal) = status.stopping_signal() {
                self.report(Report::Stopped(signal));
                continue;
            }
            self.read_interrupts();
            let killed = Ending::Killed(status.terminating_signal().unwrap_or(0));
            let ending = status.exit_status().map_or(killed, Ending::Exited);
            self.ending = Some(ending);
            self.step(Input::CommandEnded(ending));
        }
        self.step(Input::Clock);
    }

    fn step(&mut self, input: Input) {
        let mut actions = Vec::new();
        self.watch.step(now(), input, &mut actions);
        for action in actions {
            self.act(action);
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Signal(signal) => self.descendants.forward(self.group, signal),
            Action::Terminate(scope, group_had_term) => {
                self.descendants
                    .terminate(self.group, scope, group_had_term, None);
            }
            Action::Kill(scope) => {
                self.survivors = Some(self.descendants.kill(self.group, scope, None));
            }
            Action::NameSurvivors => {
                if let Some(survivors) = self.survivors.take().filter(Survivors::are_any) {
                    self.report(Report::Outlived);
                    warning::say(survivors);
                }
            }
            Action::ReportSilence => self.report(Report::Silence),
            Action::ReportNotRenewed => self.report(Report::NotRenewed),
            Action::ReportFinished => self.report(Report::Finished),
            Action::LeaveSession => {
                // The leader of a group cannot begin a session, so this process joins the keeper's group first.
                let _ = process::setpgid(None, process::getppid()).and_then(|()| process::setsid());
            }
            Action::ReturnTerminal => _ = terminal::hand_over(self.group, self.job_group),
        }
    }

    fn report(&self, report: Report) {
        // If `dlm lock` is gone, the report is not needed.
        let _ = report.send(&self.link);
    }
}
