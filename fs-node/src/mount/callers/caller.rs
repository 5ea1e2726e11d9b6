//! Identifies the thread that sent a FUSE request, and reads the state of that thread and of the daemon's own threads
//! from `/proc`.
//!
//! This information is not always available. For example, a request carries no thread id if the thread is outside the
//! daemon's PID namespace. The daemon therefore uses the information only as a hint, to save time or to avoid an error.
//! Neither the correctness of a reply nor the end of a wait may depend on a hint.
//! `../kernels/last_page.rs` is an exception, because it restores a write's zeroed bytes from the caller's memory.
//!
//! Reading some files in `/proc` takes kernel locks, which a program may hold while it waits for the daemon. For other
//! programs, this module therefore reads only `status`, `schedstat` and `comm`, which need no such lock.

use std::collections::BTreeSet;
use std::fs;
use std::ops::BitOr;
use std::path::Path;
use std::process;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use fs_core::gfs2::disk::{Dinode, FileType};
use fs_core::kernel_names::Asker;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use rustix::thread::gettid;

/// How long a daemon's thread must wait to count as stuck. `STUCK_UNSEEN` applies if `/proc` does not show the thread.
const STUCK_MIN: Duration = Duration::from_millis(1);
const STUCK_UNSEEN: Duration = Duration::from_millis(20);

/// Whether `/proc` shows the daemon's PID namespace, to which the thread ids in requests belong.
static SEES_THREADS: LazyLock<bool> = LazyLock::new(|| {
    fs::read_link("/proc/self").is_ok_and(|own| own == Path::new(&process::id().to_string()))
});

#[derive(Clone, Copy, Default)]
pub(crate) struct Caller {
    pub(crate) uid: Option<u32>,
    pub(crate) gid: Option<u32>,
    /// The thread's id, or 0.
    pub(crate) pid: u32,
    pub(crate) request: u64,
    /// Whether the thread is the daemon's, in a system call on its own mount (`connection/own_calls.rs`).
    pub(crate) is_own: bool,
}

impl Caller {
    pub(crate) fn is_root(self) -> bool {
        self.uid == Some(0)
    }

    pub(crate) fn thread(self) -> Option<u32> {
        (self.pid != 0).then_some(self.pid)
    }

    pub(crate) fn process(self) -> Option<u32> {
        Status::of(self.pid)?.field("Tgid")?.parse().ok()
    }

    pub(crate) fn asker(self) -> Option<Asker> {
        let request = self.request;
        self.thread().map(|thread| Asker { thread, request })
    }

    /// Returns whether the caller is in a group, if that is known. A request does not carry the supplementary groups.
    pub(crate) fn is_in(self, group: u32) -> Option<bool> {
        if self.gid == Some(group) {
            return Some(true);
        }
        let groups = Status::of(self.pid)?.field("Groups")?.to_owned();
        Some(groups.split(' ').any(|one| one.parse() == Ok(group)))
    }

    /// Returns whether the kernel would certainly let the caller open this file for reading and writing.
    pub(crate) fn may_open(self, directory: &Dinode, file: &Dinode) -> bool {
        let owns = self.uid == Some(file.uid);
        // An ACL is stored as an extended attribute, and does not affect the owner's permissions.
        let allows = match owns {
            true => file.mode & 0o600 == 0o600,
            false if file.attributes != 0 => false,
            false if self.is_in(file.gid) == Some(true) => file.mode & 0o060 == 0o060,
            false => file.mode & 0o066 == 0o066,
        };
        // `fs.protected_regular` may refuse even root.
        let is_protected = directory.mode & libc::S_ISVTX != 0 && !owns;
        file.file_type() == Some(FileType::Regular) && allows && !is_protected
    }

    /// Returns whether the thread certainly has a fatal signal pending, or is closing its files as it exits.
    pub(crate) fn is_killed(self) -> bool {
        Status::of(self.pid).is_some_and(|status| {
            // An exiting thread releases its memory before its files. Kernel threads never have any memory.
            let is_kernels = || status.field("PPid") == Some("2") && is_named(2, "kthreadd");
            status.has_fatal_signal() || status.field("VmSize").is_none() && !is_kernels()
        })
    }

    pub(crate) fn is_unmounting(self) -> bool {
        (["umount", "fusermount3", "fusermount"].iter()).any(|name| is_named(self.pid, name))
    }
}

/// Returns whether a thread is known to be running, or to be waiting for a CPU.
pub(crate) fn is_running(thread: u32) -> bool {
    state_of(thread) == Some('R')
}

/// Returns whether a thread sleeps uninterruptibly, as it does while it waits for a locked page.
pub(crate) fn is_blocked(thread: u32) -> bool {
    state_of(thread) == Some('D')
}

/// Returns the CPU time that a thread has used. The kernel updates it at each timer tick.
pub(crate) fn cpu_time(thread: u32) -> Option<Duration> {
    let text = proc_file(thread, "schedstat")?;
    Some(Duration::from_nanos(text.split(' ').next()?.parse().ok()?))
}

/// Returns whether a thread is known to have *applied* the daemon's last reply, which means that it has woken up and
/// updated the kernel's caches. This is certain if the thread has exited or sleeps interruptibly, because it never
/// sleeps interruptibly between a reply and that update.
pub(crate) fn has_applied(thread: u32) -> bool {
    state_of(thread).map_or_else(|| has_ended(thread), |state| !"RD".contains(state))
}

/// One of the daemon's threads. Unlike a caller, it can also be found in the `/proc` of an outer PID namespace.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct OwnThread {
    /// The id that its FUSE requests carry.
    pub(crate) id: u32,
    id_in_proc: Option<u32>,
}

impl OwnThread {
    pub(crate) fn current() -> Self {
        let id = gettid().as_raw_pid().cast_unsigned();
        let outer_id = || {
            let path = fs::read_link("/proc/thread-self").ok()?;
            path.file_name()?.to_str()?.parse().ok()
        };
        let id_in_proc = SEES_THREADS.then_some(id).or_else(outer_id);
        Self { id, id_in_proc }
    }

    /// Returns whether the thread is known to be running, or to be waiting for a CPU.
    pub(crate) fn is_running(self) -> bool {
        self.state() == Some('R')
    }

    /// Returns whether the thread, in a system call that began at `since`, seems to wait for a kernel lock.
    pub(crate) fn is_stuck(self, since: Instant) -> bool {
        let waited = since.elapsed();
        waited >= STUCK_MIN && (self.state()).map_or(waited >= STUCK_UNSEEN, |state| state == 'D')
    }

    /// Returns whether the thread is known to sleep in this system call.
    pub(crate) fn is_asleep_in(self, call: libc::c_long) -> bool {
        let text = self.id_in_proc.and_then(|id| task_file(id, "syscall"));
        text.is_some_and(|text| text.split(' ').next() == Some(&call.to_string()))
    }

    fn state(self) -> Option<char> {
        Status(task_file(self.id_in_proc?, "status")?).state()
    }
}

/// Returns the name and the id of a thread's process, such as `sqlite3[812]`, or only the id if it has ended.
pub(crate) fn program_of(thread: u32) -> Option<String> {
    let process = || {
        let id = Status::of(thread)?.field("Tgid")?.parse().ok()?;
        let name = proc_file(id, "comm")?;
        Some(format!("{}[{id}]", name.strip_suffix('\n')?))
    };
    (thread != 0).then(|| process().unwrap_or_else(|| format!("[{thread}]")))
}

/// Lists the processes that `/proc` shows.
pub(crate) fn processes() -> BTreeSet<u32> {
    numbers_in("/proc").collect()
}

pub(crate) fn threads() -> impl Iterator<Item = u32> {
    numbers_in("/proc").flat_map(|process| numbers_in(format!("/proc/{process}/task")))
}

/// Lists the entries of a directory whose names are numbers.
pub(crate) fn numbers_in(directory: impl AsRef<Path>) -> impl Iterator<Item = u32> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Lists the ids in `/proc` of the threads that may have sent a request of `thread`, and are waiting for its reply. If `/proc`
/// belongs to an outer PID namespace, the request's own id does not help, so this lists all interruptible sleepers.
pub(crate) fn possible_senders(thread: Option<u32>) -> Vec<u32> {
    if *SEES_THREADS {
        return Vec::from_iter(thread);
    }
    let sleeps = |&id: &u32| task_file(id, "status").and_then(|it| Status(it).state()) == Some('S');
    threads().filter(sleeps).collect()
}

pub(crate) struct Status(String);

impl Status {
    pub(crate) fn of(thread: u32) -> Option<Self> {
        proc_file(thread, "status").map(Self)
    }

    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        let mut lines = self.0.lines();
        lines.find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
    }

    /// Returns whether a pending signal will end the thread when its system call returns.
    ///
    /// The kernel usually turns such a signal into SIGKILL at once. It does not if the signal dumps core, or if another
    /// signal is pending already. The process's own bit stays set while its exit waits for asynchronous I/O.
    pub(crate) fn has_fatal_signal(&self) -> bool {
        use libc::{SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH};
        const HARMLESS: [i32; 8] = [
            SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH,
        ];
        let mask = |name| u64::from_str_radix(self.field(name)?, 16).ok();
        let union = |names: &[&'static str]| {
            names
                .iter()
                .filter_map(|&it| mask(it))
                .fold(0, BitOr::bitor)
        };
        let harmless = HARMLESS
            .iter()
            .fold(0, |all, signal| all | 1 << (signal - 1));
        union(&["SigPnd", "ShdPnd"]) & !(harmless | union(&["SigBlk", "SigIgn", "SigCgt"])) != 0
    }

    pub(crate) fn state(&self) -> Option<char> {
        self.field("State")?.chars().next()
    }
}

fn state_of(thread: u32) -> Option<char> {
    Status::of(thread)?.state()
}

pub(crate) fn has_ended(thread: u32) -> bool {
    Pid::from_raw(thread.cast_signed()).is_some_and(|id| test_kill_process(id) == Err(Errno::SRCH))
}

fn is_named(thread: u32, name: &str) -> bool {
    proc_file(thread, "comm").is_some_and(|own| own.strip_suffix('\n') == Some(name))
}

/// Reads a file of the thread that has this id in FUSE requests.
pub(crate) fn proc_file(thread: u32, file: &str) -> Option<String> {
    task_file(id_in_proc(thread)?, file)
}

pub(super) fn id_in_proc(thread: u32) -> Option<u32> {
    (thread != 0 && *SEES_THREADS).then_some(thread)
}

pub(super) fn task_file(id_in_proc: u32, file: &str) -> Option<String> {
    let bytes = fs::read(format!("/proc/{id_in_proc}/task/{id_in_proc}/{file}")).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
