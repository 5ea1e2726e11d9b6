//! Tells the lock servers which processes hold the mount's file locks, and which child processes they wait for, so that
//! the lock graph can show deadlocks among them. This information is only a hint. It comes from `/proc`, which is read
//! only when a server asks.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::iter::successors;

use dlm_admin::internal::details::{Process, ProcessKind};
use dlm_admin::nodes::Name;
use dlm_locks::glocks::Description;

use crate::mount::callers::caller::{Status, proc_file, program_of};
use crate::mount::locks::Requester;

/// The maximum number of processes that one description follows to their children.
const PROCESSES_MAX: usize = 2048;
/// The maximum number of ancestors, threads, children and descriptors that are read for one process.
const RELATIVES_MAX: usize = 64;

/// Parts of the names of the kernel functions in which a parent may wait for its child's output or signal.
const MAY_AWAIT: [&str; 4] = ["pipe_read", "poll", "select", "sig"];

/// Describes the `requesters`. `opener` returns the thread that opened a requester's file.
pub(crate) fn describe(
    requesters: &[Requester],
    opener: impl Fn(&Requester) -> Option<u32>,
    to: &mut Description,
) {
    let mut search = Search::new(requesters);
    let mut starts = Vec::new();
    for requester in requesters {
        let (mut process, mut thread) = (requester.process, requester.thread);
        if search.process(process).has_ended
            && let Some(heir) = search.heir(requester.inode, opener(requester))
        {
            (process, thread) = (heir, heir);
        }
        to.program(requester.owner, &search.process(process).name, thread);
        starts.push(process);
        if requester.is_asking {
            starts.extend(search.lock_commands_above(process));
        }
    }
    describe_children(starts, &search.guessed, to);
    if !requesters.is_empty() {
        describe_machine(to);
    }
}

/// What one description has read from `/proc`, so that it reads nothing twice.
#[derive(Default)]
struct Search {
    /// Up to `RELATIVES_MAX` of the processes that wait for a lock.
    waiters: Vec<u32>,
    /// Each process that has asked for a lock, with that lock's inode.
    asked: HashSet<(u32, u64)>,
    processes: HashMap<u32, Known>,
    open_files: HashMap<u32, Vec<u64>>,
    ancestors: HashSet<u32>,
    /// The processes that `heir` has chosen only because they have the file open.
    guessed: HashSet<u32>,
}

struct Known {
    name: String,
    has_ended: bool,
}

impl Search {
    fn new(requesters: &[Requester]) -> Self {
        let waiters = requesters.iter().filter(|it| it.is_asking);
        Self {
            waiters: waiters.map(|it| it.process).take(RELATIVES_MAX).collect(),
            asked: requesters.iter().map(|it| (it.process, it.inode)).collect(),
            ..Self::default()
        }
    }

    fn process(&mut self, id: u32) -> &Known {
        self.processes.entry(id).or_insert_with(|| Known {
            name: program_of(id).unwrap_or_else(|| "?".into()),
            has_ended: process_of(id).is_none(),
        })
    }

    fn has_open(&mut self, id: u32, inode: u64) -> bool {
        self.open_files
            .entry(id)
            .or_insert_with(|| open_files(id))
            .contains(&inode)
    }

    /// Finds the process that keeps a lock after the process that took the lock has exited, as after a shell's `flock
    /// 9`. This *heir* is the file's opener. Failing that, it may be a process that has the file open and waits for
    /// another process.
    fn heir(&mut self, inode: u64, opener: Option<u32>) -> Option<u32> {
        if let Some(opener) = opener.and_then(process_of)
            && self.has_open(opener, inode)
        {
            return Some(opener);
        }
        for waiter in self.waiters.clone() {
            if !self.asked.contains(&(waiter, inode)) && self.has_open(waiter, inode) {
                self.guessed.insert(waiter);
                return Some(waiter);
            }
        }
        None
    }

    /// Lists the processes of `dlm lock` among a process's ancestors, unless an earlier call has.
    fn lock_commands_above(&mut self, process: u32) -> Vec<u32> {
        let parent = |&id: &u32| Status::of(id)?.field("PPid")?.parse().ok();
        let new = successors(Some(process), parent).take_while(|&id| self.ancestors.insert(id));
        new.take(RELATIVES_MAX)
            .filter(|&id| Status::of(id).is_some_and(|it| is_dlm(&it)))
            .collect()
    }
}

/// Describes each of these processes, the child that it waits for, and so on.
fn describe_children(starts: Vec<u32>, guessed: &HashSet<u32>, to: &mut Description) {
    let mut described = HashSet::new();
    for mut id in starts {
        while described.len() < PROCESSES_MAX
            && described.insert(id)
            && let Some(mut process) = state(id)
        {
            if guessed.contains(&id) {
                process.kind = ProcessKind::Other;
            }
            to.details.processes.insert(id, process);
            let Some(child) = process.child else { break };
            id = child;
        }
    }
}

fn describe_machine(to: &mut Description) {
    if let Ok(boot) = fs::read_to_string("/proc/sys/kernel/random/boot_id")
        && let Ok(namespace) = fs::read_link("/proc/self/ns/pid")
    {
        let id = format!("{} {}", boot.trim(), namespace.display());
        to.details.machine = Some(Name::lossy(&id));
    }
}

/// Returns the process of a thread that has not ended.
fn process_of(thread: u32) -> Option<u32> {
    let status = Status::of(thread).filter(|it| it.state() != Some('Z'))?;
    status.field("Tgid")?.parse().ok()
}

fn is_dlm(status: &Status) -> bool {
    matches!(
        status.field("Name"),
        Some("dlm" | "dlm-keeper" | "dlm-watchdog")
    )
}

/// Lists the numeric entries of one of a process's directories in `/proc`.
fn numbers(process: u32, directory: &str) -> Vec<u32> {
    let entries = fs::read_dir(format!("/proc/{process}/{directory}"))
        .into_iter()
        .flatten()
        .flatten();
    entries
        .take(RELATIVES_MAX)
        .filter_map(|it| it.file_name().to_str()?.parse().ok())
        .collect()
}

/// Lists the inode numbers of a process's open files, without a request to their filesystems.
fn open_files(process: u32) -> Vec<u64> {
    let inode = |descriptor| {
        let info = proc_file(process, &format!("fdinfo/{descriptor}"))?;
        info.lines()
            .find_map(|line| line.strip_prefix("ino:\t")?.parse().ok())
    };
    numbers(process, "fdinfo")
        .into_iter()
        .filter_map(inode)
        .collect()
}

/// Lists a thread's children, oldest first.
fn children_of(thread: u32) -> Vec<u32> {
    let list = proc_file(thread, "children").unwrap_or_default();
    list.split_whitespace().flat_map(str::parse).collect()
}

fn sleeps_in(thread: u32, functions: &[&str]) -> bool {
    proc_file(thread, "wchan").is_some_and(|name| functions.iter().any(|it| name.contains(it)))
}

fn state(process: u32) -> Option<Process> {
    let status = Status::of(process)?;
    let threads = match status.field("Threads")? {
        "1" => vec![process],
        _ => numbers(process, "task"),
    };
    let children = Vec::from_iter(threads.iter().copied().flat_map(children_of));
    if is_dlm(&status) {
        // Later children are adopted orphans.
        return Some(Process {
            kind: ProcessKind::Dlm,
            child: children.first().copied(),
        });
    }
    let awaits = !children.is_empty()
        && threads
            .iter()
            .any(|&it| sleeps_in(it, &["do_wait", "kernel_wait"]));
    // A child that runs concurrently with its parent shares the open files, and so can unlock them.
    let is_single = threads.len() == 1 && children.len() == usize::from(awaits);
    // A shell waits for its youngest child, and the last process of a pipeline waits for the earlier processes.
    let works = |&id: &u32| {
        process_of(id).is_some() && !(sleeps_in(id, &["pipe_read"]) && children_of(id).is_empty())
    };
    let child = children.into_iter().rev().take(RELATIVES_MAX).find(works);
    let child = child.filter(|_| awaits || sleeps_in(process, &MAY_AWAIT));
    let kind = if is_single {
        ProcessKind::Single
    } else {
        ProcessKind::Other
    };
    Some(Process { kind, child })
}
