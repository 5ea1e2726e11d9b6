//! Signals all processes that the command run by `dlm lock` has started, whatever process group or session they are in,
//! so that none keeps running after the lock is gone.
//!
//! The signalling process is a subreaper (prctl(2)): it becomes the parent of each descendant whose own parent ends. So
//! no descendant can leave its tree, and none is left once it has no child. The kernel does not reuse the process and
//! group ids of its children until it reaps them.

use std::collections::HashSet;
use std::time::Duration;
use std::{fmt, io};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, WaitStatus, getpid, kill_process_group,
    set_child_subreaper, test_kill_process_group, wait, waitid,
};

use super::processes::{self, Process};

/// How often the caller repeats KILL, and checks whether the processes have ended.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a killed process may take to end, as in a write to a slow disk, before it is reported instead.
pub(crate) const DYING_MAX: Duration = Duration::from_secs(10);

/// The name of the watchdog. Started under this name, the program skips the normal command-line parsing.
pub(crate) const WATCHDOG: &str = "dlm-watchdog";

/// The name under which `dlm lock` on a terminal starts this program to hold the lock.
pub(crate) const KEEPER: &str = "dlm-keeper";

/// The signal with which a watchdog tells a nested watchdog to terminate its command. Nobody else sends it.
pub(super) const TERMINATE: Signal = Signal::POWER;

/// The maximum number of children that are reaped in one call, since they may end as fast as they are reaped.
const REAPED_MAX: usize = 4096;

/// The maximum number of processes that a message names.
const NAMED_MAX: usize = 16;

/// Which processes a signal is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The command's process group.
    Group,
    /// All descendants.
    All,
}

/// The descendants of this process.
pub(crate) struct Descendants {
    /// The descendants that existed before the command started, as after a shell's `exec`. They get no signal.
    spared: Vec<Process>,
}

/// The processes that were still running when they were sent KILL.
pub(crate) struct Survivors {
    running: Vec<Process>,
    /// Some descendants are not in `/proc`.
    are_hidden: bool,
    /// Whether another KILL may find fewer or other processes.
    pub(crate) are_dying: bool,
}

fn has_child(which: WaitId<'_>) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    waitid(which, options).is_ok()
}

/// Reaps the children that have ended, and lists them and those that have stopped.
pub(crate) fn reap() -> Vec<(Pid, WaitStatus)> {
    let next = || wait(WaitOptions::NOHANG | WaitOptions::UNTRACED).ok()?;
    std::iter::from_fn(next).take(REAPED_MAX).collect()
}

/// Signals a group if a child of this process is in it. Otherwise its id may be another group's by now.
pub(crate) fn signal_group(group: Pid, signal: Signal) -> bool {
    has_child(WaitId::Pgid(Some(group))) && kill_process_group(group, signal).is_ok()
}

/// Returns whether no process is left in scope. Does not read `/proc`.
pub(super) fn are_gone(group: Pid, scope: Scope) -> bool {
    !has_child(WaitId::All)
        || (scope == Scope::Group && test_kill_process_group(group) == Err(Errno::SRCH))
}

/// Sends [`TERMINATE`] to the outermost watchdogs among these processes, in which parents precede their children.
/// Returns those watchdogs, their descendants, and the `dlm lock` processes that would forward a signal to them.
fn delegate_to_watchdogs(found: &[Process]) -> HashSet<Pid> {
    let parent = |child: &Process| found.iter().find(|it| Some(it.id) == child.parent);
    let (mut delegated, mut forwarders) = (HashSet::new(), Vec::new());
    for process in found {
        if process.parent.is_some_and(|it| delegated.contains(&it)) {
            delegated.insert(process.id);
        } else if process.name == WATCHDOG && process.signal(TERMINATE).is_ok() {
            delegated.insert(process.id);
            let holder = parent(process);
            let front = holder.filter(|it| it.name == KEEPER).and_then(parent);
            forwarders.extend(holder.into_iter().chain(front).map(|it| it.id));
        }
    }
    delegated.extend(forwarders);
    delegated
}

impl Descendants {
    /// Makes this process a subreaper. Call it before the command starts. Only one thread may reap and signal.
    pub(crate) fn adopt() -> io::Result<Self> {
        set_child_subreaper(Some(getpid()))?;
        let spared = has_child(WaitId::All).then(|| processes::below(getpid()));
        Ok(Self {
            spared: spared.unwrap_or_default(),
        })
    }

    /// Sends a signal once to each process of the command's group.
    pub(crate) fn forward(&self, group: Pid, signal: Signal) {
        if !signal_group(group, signal) {
            for process in self.find(processes::all(), group, Scope::Group).0 {
                let _ = process.signal(signal);
            }
        }
    }

    /// Sends TERM to each process in scope that has not had it yet, and then CONT, because a stopped process cannot
    /// handle TERM. `group` is the command's, and has last been sent TERM at `group_had_term`.
    ///
    /// Many services take a second TERM as the order to skip their clean-up. A nested `dlm lock` would forward our TERM,
    /// and its watchdog sends one of its own in the same outage. So that watchdog is told to terminate its command
    /// instead, which it does only once. `except` is the caller's own watchdog, if the caller has just killed it.
    pub(crate) fn terminate(
        &self,
        group: Pid,
        scope: Scope,
        group_had_term: Option<Duration>,
        except: Option<Pid>,
    ) {
        if are_gone(group, scope) {
            return;
        }
        let (mut found, _) = self.find(processes::all(), group, scope);
        found.retain(|it| Some(it.id) != except);
        let mut skipped = delegate_to_watchdogs(&found);
        let had_term = |it: &&Process| {
            it.group == Some(group) && group_had_term.is_some_and(|at| it.started_before(at))
        };
        skipped.extend(found.iter().filter(had_term).map(|it| it.id));
        let is_group_whole =
            !(found.iter()).any(|it| it.group == Some(group) && skipped.contains(&it.id));
        let group_was_signalled = is_group_whole && signal_group(group, Signal::TERM);
        // The later KILL reaches any process that this misses.
        for process in found.iter().filter(|it| !skipped.contains(&it.id)) {
            if !group_was_signalled || process.group != Some(group) {
                let _ = process.signal(Signal::TERM);
            }
        }
        let group_was_signalled = signal_group(group, Signal::CONT);
        for process in &found {
            if !group_was_signalled || process.group != Some(group) {
                let _ = process.signal(Signal::CONT);
            }
        }
    }

    /// Sends KILL to each process in scope, apart from `except`. Repeat it, and [`reap`], while some are dying.
    pub(crate) fn kill(&self, group: Pid, scope: Scope, except: Option<Pid>) -> Survivors {
        let are_dying = signal_group(group, Signal::KILL);
        // Reading all of `/proc` takes long on a large host. By then, the lease's safety margin may be used up, and a
        // process that keeps forking into new sessions has escaped. So first kill the processes that can be found
        // without a full scan.
        let (listed, _) = self.find(processes::listed_below(getpid()), group, scope);
        for process in listed.iter().filter(|it| Some(it.id) != except) {
            let _ = process.signal(Signal::KILL);
        }
        let (found, rest) = self.find(processes::all(), group, scope);
        let are_hidden = scope == Scope::All
            && found.is_empty()
            && self.spared.is_empty()
            && has_child(WaitId::All);
        let mut survivors = Survivors {
            running: Vec::new(),
            are_hidden,
            are_dying,
        };
        // A group that also has a process outside the command must not be signalled, and no group twice.
        let mut handled_groups: HashSet<_> = rest.iter().map(|it| it.group).collect();
        for process in found.into_iter().filter(|it| Some(it.id) != except) {
            if !process.has_ended {
                let killed = process.signal(Signal::KILL);
                survivors.are_dying |= killed != Err(Errno::PERM);
                survivors
                    .running
                    .extend((killed != Err(Errno::SRCH)).then_some(process));
            } else if process.parent == Some(getpid()) {
                survivors.are_dying = true;
                // A process that keeps forking and exiting is gone before it is found, but cannot escape a signal
                // to its group.
                if let Some(group) = process
                    .group
                    .filter(|_| handled_groups.insert(process.group))
                {
                    signal_group(group, Signal::KILL);
                }
            }
        }
        survivors
    }

    /// Returns the descendants in scope among these processes, and the processes that are not the command's.
    fn find(&self, among: Vec<Process>, group: Pid, scope: Scope) -> (Vec<Process>, Vec<Process>) {
        let (mut found, rest) = processes::split(among, getpid(), &self.spared);
        found.retain(|it| scope == Scope::All || it.group == Some(group));
        (found, rest)
    }
}

impl Survivors {
    pub(crate) const fn are_any(&self) -> bool {
        !self.running.is_empty() || self.are_hidden || self.are_dying
    }
}

impl fmt::Display for Survivors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |it: &Process| format!("{} ({})", it.id.as_raw_pid(), it.name.escape_debug());
        let mut names = Vec::from_iter(self.running.iter().take(NAMED_MAX).map(name));
        match self.running.len() {
            0 => names.push("some that /proc does not show".into()),
            1..=NAMED_MAX => {}
            count => names.push(format!("and {} more", count - NAMED_MAX)),
        }
        write!(
            f,
            "processes of the command could not be ended, and may still be running when the lock is granted to its next holder: {}; if they \
             still run, end them as their user or as root",
            names.join(", ")
        )
    }
}
