//! A workload of the coherence checker for two mounts: four programs take *turns*, under a lock, to change a file in
//! every way, and two read it without a lock. Each program runs `play`, and compares what it reads with `Versions`, a
//! model of the file. `verify` checks the final contents. `Get`, `Put` and `Measure` select the system call that reads,
//! writes, or asks for the size.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;

use rustix::fs::{FallocateFlags, fallocate};

use super::calls;
use super::program::{Board, Checked, Program, require};
use super::versions::{COUNTERS, FILE_BYTES_MAX, Versions, Written};
use super::ways::{Flush, Get, Lock, Measure, Opened, PIECE_BYTES_MAX, Put};
use crate::caller::Caller;
use crate::page::PAGE_BYTES;
use crate::stage::{is_linux_before, open_or_create};

const NAME: &str = "file";
const WRITERS: usize = 4;
/// The index of a shared counter on the `Board` that checks mutual exclusion. While it holds the lock, a reader adds 1
/// to that counter, and a writer adds `EXCLUSIVE`.
const HOLDERS: usize = COUNTERS;
const EXCLUSIVE: usize = 1000;
/// The index of the counter that is set once a turn has found a violation. The model no longer fits the file then.
const BROKEN: usize = COUNTERS + 1;

#[derive(Clone, Copy, Debug)]
enum Change {
    Put(Put),
    PutAtSeekEnd,
    /// Atomically increments an 8-byte word through the mapping.
    FetchAdd,
    Ftruncate,
    Truncate,
    OpenTruncating,
    Fallocate(FallocateFlags),
    Flush(Flush),
}

const CHANGES: [Change; 20] = [
    Change::Put(Put::Write),
    Change::Put(Put::Pwrite),
    Change::Put(Put::Sendfile),
    Change::Put(Put::Splice),
    Change::Put(Put::CopyFileRange),
    Change::Put(Put::Store),
    Change::Put(Put::Append),
    Change::Put(Put::AppendReadable),
    Change::Put(Put::RwfAppend),
    Change::PutAtSeekEnd,
    Change::FetchAdd,
    Change::Ftruncate,
    Change::Truncate,
    Change::OpenTruncating,
    Change::Fallocate(FallocateFlags::empty()),
    Change::Fallocate(FallocateFlags::KEEP_SIZE),
    Change::Fallocate(FallocateFlags::KEEP_SIZE.union(FallocateFlags::PUNCH_HOLE)),
    Change::Flush(Flush::Msync),
    Change::Flush(Flush::SyncFileRange),
    Change::Flush(Flush::Fdatasync),
];

/// One program's state. The limits and the lists of calls are drawn for each run, and are shared by all programs.
struct Player<'a> {
    program: &'a Program,
    versions: Versions<'a>,
    /// If `None`, the programs lock the file `outside`, which is not on the volume, and the mounts see no lock.
    lock: Option<Lock>,
    outside: File,
    /// Whether the daemons can inspect this program's system calls.
    is_seen: bool,
    size_max: usize,
    length_max: usize,
    changes: Vec<Change>,
    gets: Vec<Get>,
    measures: Vec<Measure>,
}

pub(super) fn prepare(dir: &Path) -> io::Result<()> {
    fs::write(dir.join(NAME), "")
}

/// Runs one program. If `locks`, the programs lock the file itself, and otherwise a file outside the volume.
pub(super) fn play(program: &Program, locks: bool, is_seen: bool) -> Checked {
    let mut player = Player {
        program,
        versions: Versions::open(&program.board),
        lock: locks.then(|| program.pick_shared(&[Lock::Flock, Lock::Fcntl, Lock::Ofd])),
        outside: open_or_create(program.board.dir.join("turn")).expect("a file"),
        is_seen,
        // gfs2 stores a small file in its inode's block. With the lowest limit, the file often crosses that size.
        size_max: program.pick_shared(&[2, 8, 8, FILE_BYTES_MAX / PAGE_BYTES]) * PAGE_BYTES,
        length_max: program.pick_shared(&[200, 5000, PIECE_BYTES_MAX]),
        changes: program.shared_subset(&CHANGES),
        gets: program.shared_subset(&Get::CACHED),
        measures: program.shared_subset(&Measure::ALL),
    };
    // Both mounts cache a file at once only while nobody has it open for writing. To cover that, some runs open it for
    // writing only during a turn.
    let reopens = program.pick_shared(&[false, false, true]);
    // A read refreshes the kernel's size, which can hide that a writer would have used an old one. So some runs have no
    // reads outside the lock.
    let has_readers = program.pick_shared(&[true, true, false]);
    // Even ext4 keeps direct and cached I/O coherent only if they do not overlap, so direct I/O needs the lock.
    if !has_readers && program.pick_shared(&[true, false]) {
        player.changes.push(Change::Put(Put::Direct));
        // With `--async-direct-io`, a process that uses io_uring and maps the file may be refused such reads.
        if program.caller != Caller::Ring {
            player.gets.push(Get::Direct);
        }
    }
    let writes = program.number < WRITERS;
    let kept = player.open(writes && !reopens)?;
    program.repeat(
        usize::MAX * usize::from(writes || has_readers),
        || match program.within(0..8) {
            _ if !writes => player.check_read(&kept),
            0 if has_readers => player.check_read(&kept),
            1 | 2 => player.take_turn(&kept, libc::F_RDLCK),
            _ if reopens => player.take_turn(&player.open(true)?, libc::F_WRLCK),
            _ => player.take_turn(&kept, libc::F_WRLCK),
        },
    )
}

pub(super) fn verify(board: &Board, dir: &Path) -> Checked {
    let found = fs::read(dir.join(NAME)).map_err(|error| error.to_string())?;
    let (versions, range) = (Versions::open(board), 0..FILE_BYTES_MAX + 1);
    versions.check_bytes(versions.before(0), Get::Read, &range, Some(&found))
}

impl Player<'_> {
    /// Runs a call after which the kernel must know the size.
    fn refreshing_size<T>(&self, call: impl FnOnce() -> Checked<T>) -> Checked<T> {
        let before = self.versions.before(self.program.side());
        let result = call()?;
        self.versions.note_refresh(self.program.side(), before);
        Ok(result)
    }

    fn open(&self, writes: bool) -> Checked<Opened> {
        self.refreshing_size(|| Opened::new(self.program, NAME, writes))
    }

    fn set_lock(&self, opened: &Opened, kind: i32) -> Checked {
        let Some(lock) = self.lock else {
            let set = Lock::Flock.set(&self.outside, kind);
            return set.map_err(|error| error.to_string());
        };
        let verb = match kind {
            libc::F_RDLCK => "shared",
            libc::F_WRLCK => "exclusive",
            _ => "unlock",
        };
        let set = || lock.set(&opened.file, kind);
        self.program.call(format_args!("{lock:?} {verb}"), set)
    }

    fn take_turn(&self, opened: &Opened, kind: i32) -> Checked {
        let board = &self.program.board;
        // Closing any descriptor of the file would end an fcntl lock, so new ones stay open until the turn ends.
        let mut opened_meanwhile = Vec::new();
        self.set_lock(opened, kind)?;
        if board.get(BROKEN) == 0 {
            let used = self.use_turn(opened, kind == libc::F_WRLCK, &mut opened_meanwhile);
            used.inspect_err(|_| board.set(BROKEN, 1))?;
        }
        self.set_lock(opened, libc::F_UNLCK)
    }

    fn use_turn(&self, opened: &Opened, writes: bool, opened_meanwhile: &mut Vec<File>) -> Checked {
        let (program, weight) = (self.program, if writes { EXCLUSIVE } else { 1 });
        let others = program.board.add(HOLDERS, weight) - weight;
        let is_alone = others == 0 || (!writes && others < EXCLUSIVE);
        require(is_alone, || "the lock has another holder".into())?;
        // Taking a lock on the file has refreshed the kernel's size.
        if self.lock.is_some() {
            self.refreshing_size(|| Ok(()))?;
        }
        for _ in 0..program.within(1..=3) {
            match writes && !program.one_in(3) {
                true => self.change(opened, opened_meanwhile)?,
                false => self.check_read(opened)?,
            }
        }
        let holders = program.board.counter(HOLDERS);
        holders.fetch_sub(weight as u64, SeqCst);
        Ok(())
    }

    /// Chooses an offset, most often near the end or near the edge of a page.
    fn offset(&self) -> usize {
        let (program, size) = (self.program, self.versions.size());
        let near = |at: usize| (at + program.within(0..=200)).saturating_sub(100);
        let at = match program.within(0..6) {
            0 => size,
            1 | 2 => near(size),
            3 => near(program.within(0..=size / PAGE_BYTES + 1) * PAGE_BYTES),
            4 => program.within(0..=size / PAGE_BYTES + 1) * PAGE_BYTES,
            _ => program.within(0..=size + self.length_max),
        };
        at.min(self.size_max - 1)
    }

    fn range_at(&self, at: usize, end_max: usize) -> Range<usize> {
        let length = match self.program.one_in(8) {
            true => PAGE_BYTES - at % PAGE_BYTES,
            false => self.program.within(1..=self.length_max),
        };
        at..end_max.min(at + length)
    }

    /// Asks for the size or reads a random range, and checks the result against the model.
    fn check_read(&self, opened: &Opened) -> Checked {
        let program = self.program;
        if program.one_in(3) {
            return self.measure(opened, program.pick(&self.measures));
        }
        let way = program.pick(&self.gets);
        let range = match way.asks_for_size() && program.one_in(4) {
            true => 0..self.size_max,
            false => self.range_at(self.offset(), usize::MAX),
        };
        self.get(opened, way, range)
    }

    fn measure(&self, opened: &Opened, way: Measure) -> Checked {
        let before = self.versions.before(self.program.side());
        let size = opened.measure(self.program, way)?;
        if way != Measure::SeekEnd {
            self.versions.note_refresh(self.program.side(), before);
        }
        let checked = self.versions.check_size(before, size);
        checked.map_err(|why| format!("{way:?}: {why}"))
    }

    fn get(&self, opened: &Opened, way: Get, range: Range<usize>) -> Checked {
        let before = self.versions.before(self.program.side());
        let got = match opened.get(self.program, way, range.clone()) {
            Ok(bytes) => Some(bytes),
            // The load has raised `SIGBUS`. The model decides whether it was past the end of the file.
            Err(error) if error.raw_os_error().is_none() && way == Get::Load => None,
            Err(error) => return Err(format!("{way:?} failed: {error}")),
        };
        // If the other node has changed the size, this mount has lost its pages, so a successful load has faulted.
        if way.asks_for_size() {
            self.versions.note_read(before);
        } else if way == Get::Load && got.is_some() {
            self.versions.note_fault(before);
        }
        (self.versions).check_bytes(before, way, &range, got.as_deref())
    }

    /// Makes one of the calls that refresh the kernel's size, unless this mount has made one since the size changed.
    fn learn_size(&self, opened: &Opened, opened_meanwhile: &mut Vec<File>) -> Checked {
        let program = self.program;
        while !self.versions.knows_size(program.side()) {
            match program.within(0..6) {
                0 => self.measure(opened, Measure::Fstat)?,
                1 => self.measure(opened, Measure::Stat)?,
                2 => self.get(opened, Get::Pread, 0..1)?,
                3 => self.get(opened, Get::Load, 0..1)?,
                4 => self.refreshing_size(|| {
                    let open = || File::open(&opened.path).map(|it| opened_meanwhile.push(it));
                    program.call("open", open)
                })?,
                _ => self.refreshing_size(|| {
                    let lock = program.pick(&[Lock::Flock, Lock::Fcntl, Lock::Ofd]);
                    let set = |kind| lock.set(&opened.file, kind);
                    let both = || set(libc::F_RDLCK).and_then(|()| set(libc::F_UNLCK));
                    program.call(format_args!("{lock:?} shared, unlock"), both)
                })?,
            }
        }
        Ok(())
    }

    fn change(&self, opened: &Opened, opened_meanwhile: &mut Vec<File>) -> Checked {
        let (program, size) = (self.program, self.versions.size());
        let change = program.pick(&self.changes);
        // These changes rely on the kernel's cached size, and do not refresh it.
        if let Change::Put(Put::Store | Put::RwfAppend) | Change::FetchAdd = change {
            self.learn_size(opened, opened_meanwhile)?;
        }
        let ftruncate = |size: usize| opened.file.set_len(size as u64);
        match change {
            Change::Flush(way) => opened.flush(program, way),
            // Whichever calls this run has chosen, the size must go on changing.
            _ if size == self.size_max || size < 8 && program.one_in(2) => {
                self.resize("ftruncate", program.within(0..self.size_max / 2), ftruncate)
            }
            Change::Put(Put::Store) | Change::FetchAdd if size < 8 => Ok(()),
            Change::Put(Put::Store) => {
                let at = self.offset().min(size - program.within(1..=8));
                self.put(opened, Put::Store, self.range_at(at, size))
            }
            Change::Put(way @ (Put::Append | Put::AppendReadable | Put::RwfAppend)) => {
                self.put(opened, way, self.range_at(size, self.size_max))
            }
            Change::Put(Put::Direct) => {
                let range = self.range_at(self.offset(), self.size_max);
                let [start, end] = [range.start, range.end].map(|at| at - at % PAGE_BYTES);
                self.put(opened, Put::Direct, start..end.max(start + PAGE_BYTES))
            }
            Change::Put(way) => self.put(opened, way, self.range_at(self.offset(), self.size_max)),
            Change::PutAtSeekEnd => {
                self.measure(opened, Measure::SeekEnd)?;
                self.put(opened, Put::Write, self.range_at(size, self.size_max))
            }
            Change::FetchAdd => self.fetch_add(opened, self.offset().min(size - 8) / 8 * 8),
            Change::Ftruncate => self.resize("ftruncate", self.offset(), ftruncate),
            Change::Truncate => self.resize("truncate", self.offset(), |size| {
                calls::truncate(&opened.path, size)
            }),
            Change::OpenTruncating => self.resize("open with O_TRUNC", 0, |_| {
                File::create(&opened.path).map(|it| opened_meanwhile.push(it))
            }),
            Change::Fallocate(flags) => self.fallocate(opened, flags),
        }
    }

    /// Adds `bytes` to the model as the next contents of the file, and runs the `call` that makes this change.
    fn publish(&self, bytes: &[u8], call: impl FnOnce() -> Checked) -> Checked {
        (self.versions).change(self.program.side(), bytes, &Written::default(), call)
    }

    /// Returns whether a write-back of the last page may zero a part of this write in the kernel, and the daemon cannot
    /// restore that part from the program's buffer. The write then fails with `EINTR`, even under a lock.
    fn may_be_zeroed(&self, way: Put, range: &Range<usize>) -> bool {
        let size = self.versions.size();
        let extends_last_page = range.end > size && range.start < size.next_multiple_of(PAGE_BYTES);
        let is_store = |it: &Change| matches!(it, Change::Put(Put::Store) | Change::FetchAdd);
        let is_buffer_unreadable = match way {
            Put::Sendfile | Put::Splice | Put::CopyFileRange => true,
            Put::Pwrite => !self.is_seen || self.program.caller == Caller::Ring,
            Put::Write | Put::RwfAppend => !self.is_seen,
            // These do not copy their data into the page cache with a system call.
            Put::Direct | Put::Store | Put::Append | Put::AppendReadable => false,
        };
        // The daemon cannot tell Linux 6.16 from 6.17.
        extends_last_page
            && is_buffer_unreadable
            && self.changes.iter().any(is_store)
            && !is_linux_before(6, 16)
    }

    fn put(&self, opened: &Opened, way: Put, range: Range<usize>) -> Checked {
        let (mut file, bytes) = (self.versions.newest(), self.program.bytes(range.len()));
        file.resize(file.len().max(range.end), 0);
        file[range.clone()].copy_from_slice(&bytes);
        let may_be_refused = self.lock.is_none() || self.may_be_zeroed(way, &range);
        opened.may_be_refused.set(may_be_refused);
        let put = || opened.put(self.program, way, range.start, &bytes);
        let is_append = matches!(way, Put::Append | Put::AppendReadable);
        let written = Written {
            at: range.start,
            appended: if is_append { range.len() } else { 0 },
        };
        (self.versions).change(self.program.side(), &file, &written, put)
    }

    fn fetch_add(&self, opened: &Opened, at: usize) -> Checked {
        let (mut file, mapping) = (self.versions.newest(), &opened.mapping);
        let old = u64::from_ne_bytes(file[at..at + 8].try_into().expect("a word"));
        file[at..at + 8].copy_from_slice(&old.wrapping_add(1).to_ne_bytes());
        self.publish(&file, || {
            let add = || mapping.guard(|| mapping.word(at).fetch_add(1, SeqCst));
            let found = self.program.call(format_args!("add 1 at {at}"), add)?;
            require(found == old, || format!("{at} held {found:x}, not {old:x}"))
        })
    }

    fn resize(
        &self,
        how: &str,
        size: usize,
        call: impl FnOnce(usize) -> io::Result<()>,
    ) -> Checked {
        let mut file = self.versions.newest();
        file.resize(size, 0);
        self.publish(&file, || {
            (self.program).call(format_args!("{how} to {size}"), || call(size))
        })
    }

    fn fallocate(&self, opened: &Opened, flags: FallocateFlags) -> Checked {
        let mut file = self.versions.newest();
        let (range, size) = (self.range_at(self.offset(), self.size_max), file.len());
        if flags.contains(FallocateFlags::PUNCH_HOLE) {
            file[range.start.min(size)..range.end.min(size)].fill(0);
        } else if flags.is_empty() {
            file.resize(size.max(range.end), 0);
        }
        let (at, length) = (range.start as u64, range.len() as u64);
        let call = || Ok(fallocate(&opened.file, flags, at, length)?);
        self.publish(&file, || {
            (self.program).call(format_args!("fallocate {range:?} {flags:?}"), call)
        })
    }
}
