//! The thread behind a request, and what `/proc` knows of it. A thread outside the daemon's PID namespace has no entry.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process;
use std::sync::LazyLock;
use std::thread::sleep;
use std::time::{Duration, Instant};

use fs_core::gfs2::disk::{Dinode, FileType};
use rustix::process::geteuid;

/// Far more processor time than the kernel needs to apply an answer.
const APPLYING_NANOS: u64 = 5_000_000;

/// Whether `/proc` shows the daemon's own PID namespace, by which requests number their threads.
static SEES_THREADS: LazyLock<bool> = LazyLock::new(|| {
    fs::read_link("/proc/self").is_ok_and(|own| own == Path::new(&process::id().to_string()))
});

#[derive(Clone, Copy, Default)]
pub(super) struct Caller {
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
    /// The thread's id, or 0.
    pub(super) pid: u32,
    pub(super) request: u64,
}

#[derive(Clone, Copy)]
pub(super) enum NameUse {
    Rename,
    /// Includes `open` with `O_CREAT`, which opens no directory.
    MakeOrRemove,
    Other,
}

impl Caller {
    pub(super) fn is_root(self) -> bool {
        self.uid == Some(0)
    }

    pub(super) fn is_in(self, group: u32) -> bool {
        // A request does not carry the supplementary groups.
        let listed = || {
            let status = read(self.pid, "status")?;
            let groups = status
                .lines()
                .find_map(|line| line.strip_prefix("Groups:"))?;
            Some(
                groups
                    .split_whitespace()
                    .any(|one| one.parse() == Ok(group)),
            )
        };
        self.gid == Some(group) || listed() == Some(true)
    }

    /// Returns whether the kernel would certainly let the caller open this file for reading and writing.
    pub(super) fn may_open(self, directory: &Dinode, file: &Dinode) -> bool {
        let owns = self.uid == Some(file.uid);
        // An access list is an extended attribute, and changes nothing for the owner.
        let allows = match owns {
            true => file.mode & 0o600 == 0o600,
            false if file.attributes != 0 => false,
            false if self.is_in(file.gid) => file.mode & 0o060 == 0o060,
            false => file.mode & 0o066 == 0o066,
        };
        // `fs.protected_regular` may refuse even root.
        let is_protected = directory.mode & libc::S_ISVTX != 0 && !owns;
        file.file_type() == Some(FileType::Regular) && allows && !is_protected
    }

    /// Returns whether the buffer of the thread's read may be a shared mapping of a file on `device`. If the read
    /// `may_be_async` and the process uses AIO, the thread's present call says nothing about the buffer.
    pub(super) fn reads_into_mapping(self, (major, minor): (u32, u32), may_be_async: bool) -> bool {
        let number = |text: &str| u64::from_str_radix(text.trim_start_matches("0x"), 16).ok();
        let device = format!("{major:02x}:{minor:02x}");
        let mapping = |line: &str| {
            let fields = Vec::from_iter(line.split(' ').take(4));
            let &[range, "rw-s" | "rwxs" | "-w-s" | "-wxs", _, on] = &fields[..] else {
                return None;
            };
            let (start, end) = range.split_once('-').filter(|_| on == device)?;
            Some(number(start)?..number(end)?)
        };
        let maps = read(self.pid, "maps").unwrap_or_default();
        let mappings = Vec::from_iter(maps.lines().filter_map(mapping));
        let waits = !(may_be_async && maps.contains("/[aio]"));
        !mappings.is_empty()
            && waits
                .then(|| self.buffers())
                .flatten()
                .is_none_or(|buffers| {
                    let overlap = |one: &Range<u64>, other: &Range<u64>| {
                        one.start.max(other.start) < one.end.min(other.end)
                    };
                    buffers
                        .iter()
                        .any(|one| mappings.iter().any(|other| overlap(one, other)))
                })
    }

    /// Returns whether the thread that asks for a file's attributes may hold the kernel's lock on it, as `lseek` does.
    pub(super) fn may_have_file_locked(self) -> bool {
        use libc::{SYS_fstat, SYS_newfstatat, SYS_openat, SYS_statx};
        use libc::{SYS_pread64, SYS_preadv, SYS_preadv2, SYS_read, SYS_readv};
        let asks = [SYS_fstat, SYS_newfstatat, SYS_statx, SYS_openat];
        let reads = [SYS_read, SYS_pread64, SYS_readv, SYS_preadv, SYS_preadv2];
        let may_lock = |kind| !asks.contains(&kind) && !reads.contains(&kind);
        self.kind_of_call().is_none_or(may_lock)
    }

    pub(super) fn is_seeking(self) -> bool {
        self.kind_of_call() == Some(libc::SYS_lseek)
    }

    /// Returns what the thread's call does with a path that ends in this name.
    pub(super) fn use_of(self, name: &[u8]) -> NameUse {
        let Some((kind, arguments)) = self.arguments() else {
            return NameUse::Other;
        };
        let creates = kind == libc::SYS_openat && arguments[2] & libc::O_CREAT as u64 != 0;
        let paths = if creates { &[1] } else { changed_paths(kind) };
        let ends_in_name = |&index: &usize| {
            let mut path = vec![0; libc::PATH_MAX as usize];
            // The read ends early where the memory does.
            let _ = (self.memory()).map(|memory| memory.read_at(&mut path, arguments[index]));
            path.truncate(path.iter().take_while(|&&byte| byte != 0).count());
            let mut parts = path.rsplit(|&byte| byte == b'/');
            parts.find(|part| !part.is_empty()) == Some(name)
        };
        match paths.iter().any(ends_in_name) {
            true if paths.len() == 2 => NameUse::Rename,
            true => NameUse::MakeOrRemove,
            false => NameUse::Other,
        }
    }

    fn memory(self) -> Option<File> {
        File::open(format!("/proc/{}/mem", self.pid)).ok()
    }

    fn arguments(self) -> Option<(libc::c_long, [u64; 6])> {
        let call = self.system_call()?;
        let mut words = call.split(' ');
        let kind = words.next()?.parse().ok()?;
        let numbers = words.map_while(|word| u64::from_str_radix(word.get(2..)?, 16).ok());
        Some((kind, *Vec::from_iter(numbers).first_chunk()?))
    }

    fn kind_of_call(self) -> Option<libc::c_long> {
        Some(self.arguments()?.0)
    }

    /// Returns the number and the arguments of the call in which the thread waits for its answer.
    fn system_call(self) -> Option<String> {
        loop {
            match read(self.pid, "syscall")? {
                running if running.starts_with("running") => sleep(Duration::from_micros(50)),
                call => return Some(call),
            }
        }
    }

    /// Returns the memory into which the thread is reading, or `None` if its system call does not show that.
    fn buffers(self) -> Option<Vec<Range<u64>>> {
        let (kind, [_, at, count, ..]) = self.arguments()?;
        let buffer = |at: u64, len: u64| at..at.saturating_add(len);
        match kind {
            libc::SYS_read | libc::SYS_pread64 => Some(vec![buffer(at, count)]),
            libc::SYS_readv | libc::SYS_preadv | libc::SYS_preadv2 => {
                let mut pieces = vec![0; 16 * count.min(libc::UIO_MAXIOV as u64) as usize];
                self.memory()?.read_exact_at(&mut pieces, at).ok()?;
                let words =
                    Vec::from_iter(pieces.as_chunks().0.iter().copied().map(u64::from_ne_bytes));
                Some(
                    words
                        .chunks(2)
                        .map(|piece| buffer(piece[0], piece[1]))
                        .collect(),
                )
            }
            libc::SYS_sendfile | libc::SYS_splice | libc::SYS_copy_file_range => Some(Vec::new()),
            _ => None,
        }
    }

    /// Returns whether the thread is certainly about to end, or is closing its files in order to.
    pub(super) fn is_killed(self) -> bool {
        /// Linux's `PF_EXITING`, and the bit of SIGKILL. Every signal that ends a process without a dump sets that.
        const EXITING: u64 = 4;
        const KILL: u64 = 1 << (libc::SIGKILL - 1);
        let stat = read(self.pid, "stat").filter(|_| *SEES_THREADS);
        let fields = stat.as_ref().and_then(|stat| stat.rsplit_once(") "));
        let field = |number: usize| fields?.1.split(' ').nth(number - 3)?.parse::<u64>().ok();
        field(9).is_some_and(|flags| flags & EXITING != 0)
            || field(31).is_some_and(|pending| pending & KILL != 0)
    }

    pub(super) fn has_ended(self) -> bool {
        self.is_visible() && !Path::new(&format!("/proc/{}", self.pid)).exists()
    }

    pub(super) fn is_unmounting(self) -> bool {
        let name = read(self.pid, "comm").filter(|_| *SEES_THREADS);
        name.is_some_and(|name| ["umount\n", "fusermount3\n", "fusermount\n"].contains(&&*name))
    }

    /// Returns whether [`Progress`] can follow the thread. `/proc` may hide those of other users.
    pub(super) fn is_visible(self) -> bool {
        static OWN: LazyLock<u32> = LazyLock::new(|| geteuid().as_raw());
        self.pid != 0 && *SEES_THREADS && (*OWN == 0 || self.uid == Some(*OWN))
    }
}

/// Follows a thread that an answer has woken. The thread applies the answer itself, whenever it gets a processor.
pub(super) struct Progress {
    pid: u32,
    nanos_run: Option<u64>,
    /// How long a sleep that no signal ends proves nothing, and when the first was seen.
    blocked_max: Duration,
    blocked_at: Option<Instant>,
}

impl Progress {
    pub(super) const fn of(pid: u32) -> Self {
        Self {
            pid,
            nanos_run: None,
            blocked_max: Duration::ZERO,
            blocked_at: None,
        }
    }

    /// Follows a thread that may sleep for memory before it has applied the answer.
    pub(super) const fn of_allocating(pid: u32, blocked_max: Duration) -> Self {
        Self {
            blocked_max,
            ..Self::of(pid)
        }
    }

    /// Returns whether the thread is in a sleep that no signal ends, as for a page.
    pub(super) fn is_blocked(&self) -> bool {
        let is_blocked = |stat: String| Some(stat.rsplit_once(") ")?.1.starts_with('D'));
        read(self.pid, "stat").and_then(is_blocked) == Some(true)
    }

    /// Returns whether the thread has ended, sleeps again, or has run for long enough since the first call.
    pub(super) fn has_moved_on(&mut self) -> bool {
        let Some(stat) = read(self.pid, "stat") else {
            // A daemon without a free descriptor cannot read the file of a living thread either.
            return !Path::new(&format!("/proc/{}", self.pid)).exists();
        };
        let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
        if fields.starts_with('D') {
            return self.blocked_at.get_or_insert_with(Instant::now).elapsed() >= self.blocked_max;
        }
        if !fields.starts_with('R') {
            return true;
        }
        let exact = || read(self.pid, "schedstat")?.split(' ').next()?.parse().ok();
        // Not every kernel has that file. User and system time count in hundredths of a second, and one step of each
        // proves nothing.
        let coarse = || {
            let times = fields.split(' ').skip(11).take(2);
            times.flat_map(str::parse::<u64>).sum::<u64>() * APPLYING_NANOS / 2
        };
        let now = exact().filter(|&nanos| nanos > 0).unwrap_or_else(coarse);
        now > *self.nanos_run.get_or_insert(now) + APPLYING_NANOS
    }
}

/// Returns which arguments of a system call are paths that it makes, moves or removes. Only a rename has two.
const fn changed_paths(kind: libc::c_long) -> &'static [usize] {
    match kind {
        libc::SYS_mkdirat | libc::SYS_mknodat | libc::SYS_unlinkat => &[1],
        libc::SYS_symlinkat => &[2],
        libc::SYS_linkat => &[3],
        libc::SYS_renameat2 => &[1, 3],
        #[cfg(target_arch = "x86_64")]
        libc::SYS_mkdir | libc::SYS_mknod | libc::SYS_unlink | libc::SYS_rmdir => &[0],
        #[cfg(target_arch = "x86_64")]
        libc::SYS_symlink | libc::SYS_link => &[1],
        #[cfg(target_arch = "x86_64")]
        libc::SYS_rename => &[0, 1],
        #[cfg(target_arch = "x86_64")]
        libc::SYS_renameat => &[1, 3],
        // `renameat` in the kernel's generic table, which not every target of `libc` names.
        #[cfg(not(target_arch = "x86_64"))]
        38 => &[1, 3],
        _ => &[],
    }
}

/// Returns whether a thread is in a rename, or running, which hides its call.
pub(super) fn may_be_renaming(thread: u32) -> bool {
    read(thread, "syscall").is_some_and(|call| {
        let kind = call.split(' ').next().and_then(|word| word.parse().ok());
        kind.is_none_or(|kind| changed_paths(kind).len() == 2)
    })
}

/// Returns whether one of the daemon's threads sleeps in this system call. Without `/proc` it has to assume so.
pub(super) fn is_asleep_in(thread: u32, call: libc::c_long) -> bool {
    let is_in_call = |text: String| text.split(' ').next() == Some(&call.to_string());
    !*SEES_THREADS || read(thread, "syscall").is_none_or(is_in_call)
}

/// Returns the name and the id of a thread's process, such as `sqlite3[812]`, or only the id if it has ended.
pub(super) fn program_of(thread: u32) -> Option<String> {
    let process = || {
        let status = read(thread, "status").filter(|_| *SEES_THREADS)?;
        let id = status.lines().find_map(|line| line.strip_prefix("Tgid:"))?;
        let id = id.trim().parse().ok()?;
        Some(format!("{}[{id}]", read(id, "comm")?.strip_suffix('\n')?))
    };
    (thread != 0).then(|| process().unwrap_or_else(|| format!("[{thread}]")))
}

fn read(pid: u32, file: &str) -> Option<String> {
    let bytes = fs::read(format!("/proc/{pid}/task/{pid}/{file}")).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
