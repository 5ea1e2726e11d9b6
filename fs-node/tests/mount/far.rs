//! A *far disk*: a file behind FUSE, on which each request takes a millisecond and its bytes' time on a shared link. Any
//! number of requests run at once.
//!
//! It counts *waits*: the longest chain of requests of which each began after the one before had ended.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::ops::Sub;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use fuser::{
    BackgroundSession, BsdFileFlags, Config, Errno, FileAttr, FileHandle, FileType, Filesystem,
    FopenFlags, Generation, INodeNo, InitFlags, KernelConfig, LockOwner, OpenFlags, ReplyAttr,
    ReplyData, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyWrite, Request, TimeOrNow, WriteFlags,
};
use rustix::fs::{FallocateFlags, fallocate};

use crate::stage::{LOCKSPACE, Plan, Stage, open_to_update, run};

const DELAY: Duration = Duration::from_millis(1);
const BYTES_PER_SECOND: f64 = 110e6;
const CACHED_FOR: Duration = Duration::from_secs(3600);

/// The nodes' heartbeats lie below this offset. They follow the clock, and are not counted.
const SUPERBLOCK: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) requests: u64,
    pub(crate) waits: u64,
    pub(crate) read_bytes: u64,
    pub(crate) written_bytes: u64,
}

impl Sub for Counts {
    type Output = Self;

    fn sub(self, before: Self) -> Self {
        Self {
            requests: self.requests - before.requests,
            waits: self.waits - before.waits,
            read_bytes: self.read_bytes - before.read_bytes,
            written_bytes: self.written_bytes - before.written_bytes,
        }
    }
}

#[derive(Default)]
struct State {
    counts: Counts,
    /// With zero, nothing is counted either.
    delay: Duration,
    is_link_unlimited: bool,
    /// When the link has carried all bytes so far.
    free_at: Option<Instant>,
}

pub(crate) struct FarDisk {
    state: Arc<Mutex<State>>,
    /// No delayed reply is sent while this is locked.
    gate: Arc<Mutex<()>>,
    _session: BackgroundSession,
}

impl FarDisk {
    /// Gives the stage a new volume on a far disk. `flags` are those of `mkfs`.
    pub(crate) fn for_stage(stage: &mut Stage, size: &str, flags: &[&str]) -> Self {
        let (image, dir) = (stage.path("image"), stage.path("far"));
        let mut mkfs = stage.fs_node(&["mkfs", "-q", "-t", &format!("test:{LOCKSPACE}")]);
        run(mkfs.args(flags).arg(&image).arg(size));
        stage.volume = dir.join("disk");
        Self::of_image(&image, &dir)
    }

    /// Works like [`Self::for_stage`], with a new stage for a long test.
    pub(crate) fn with_stage(size: &str, flags: &[&str]) -> Option<(Self, Stage)> {
        let mut stage = Stage::with(Plan {
            watchdog_seconds: 900,
            ..Plan::default()
        })?;
        Some((Self::for_stage(&mut stage, size, flags), stage))
    }

    /// Serves `image` as the file `disk` in the new directory `dir`.
    pub(crate) fn of_image(image: &Path, dir: &Path) -> Self {
        fs::create_dir(dir).unwrap();
        let (state, (answers, due)) = (Arc::<Mutex<State>>::default(), channel::<Answer>());
        state.lock().unwrap().delay = DELAY;
        let gate = Arc::<Mutex<()>>::default();
        let passage = Arc::clone(&gate);
        thread::spawn(move || {
            for (at, answer) in due {
                thread::sleep(at.saturating_duration_since(Instant::now()));
                drop(passage.lock());
                answer();
            }
        });
        let image = open_to_update(image, 0);
        let disk = Disk {
            image,
            state: Arc::clone(&state),
            answers,
        };
        Self {
            state,
            gate,
            _session: fuser::spawn_mount(disk, dir, &Config::default()).unwrap(),
        }
    }

    /// Holds back the replies until the result is dropped.
    pub(crate) fn hold(&self) -> MutexGuard<'_, ()> {
        self.gate.lock().unwrap()
    }

    pub(crate) fn counts(&self) -> Counts {
        self.state.lock().unwrap().counts
    }

    /// Runs a preparation or a check without the delays.
    pub(crate) fn while_near<T>(&self, work: impl FnOnce() -> T) -> T {
        self.with_delay(Duration::ZERO, work)
    }

    /// Runs `work` with another delay, and without the link's limit.
    pub(crate) fn with_delay<T>(&self, delay: Duration, work: impl FnOnce() -> T) -> T {
        let set = |delay, is_link_unlimited| {
            let mut state = self.state.lock().unwrap();
            (state.delay, state.is_link_unlimited) = (delay, is_link_unlimited);
        };
        set(delay, true);
        let result = work();
        set(DELAY, false);
        result
    }

    /// Counts what `work` asks of the disk. The delay is long enough for a slow CPU to send a whole batch.
    pub(crate) fn cost(&self, work: impl FnOnce()) -> Counts {
        let before = self.counts();
        self.with_delay(4 * DELAY, work);
        self.counts() - before
    }
}

type Answer = (Instant, Box<dyn FnOnce() + Send>);

struct Disk {
    image: File,
    state: Arc<Mutex<State>>,
    answers: Sender<Answer>,
}

impl Disk {
    fn answer_later(
        &self,
        offset: u64,
        [read, written]: [usize; 2],
        answer: impl FnOnce() + Send + 'static,
    ) {
        let (mut state, now) = (self.state.lock().unwrap(), Instant::now());
        if state.delay.is_zero() || offset < SUPERBLOCK {
            return answer();
        }
        state.counts.requests += 1;
        state.counts.read_bytes += read as u64;
        state.counts.written_bytes += written as u64;
        let begin = state.free_at.map_or(now, |at| at.max(now));
        let bytes = if state.is_link_unlimited {
            0
        } else {
            read + written
        };
        let end = begin + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND);
        let due = end + state.delay;
        state.free_at = Some(end);
        let (chain, state) = (state.counts.waits + 1, Arc::clone(&self.state));
        let answer = move || {
            state.lock().unwrap().counts.waits = chain;
            answer();
        };
        self.answers.send((due, Box::new(answer))).unwrap();
    }

    fn attributes(&self, ino: INodeNo) -> FileAttr {
        let size = self.image.metadata().unwrap().len();
        FileAttr {
            ino,
            size,
            blocks: size / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: if ino == INodeNo::ROOT {
                FileType::Directory
            } else {
                FileType::RegularFile
            },
            perm: 0o700,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }
}

impl Filesystem for Disk {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        config
            .add_capabilities(InitFlags::FUSE_ASYNC_DIO | InitFlags::FUSE_HANDLE_KILLPRIV_V2)
            .unwrap();
        config.set_max_background(256).unwrap();
        Ok(())
    }

    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match name == "disk" {
            true => reply.entry(&CACHED_FOR, &self.attributes(INodeNo(2)), Generation(0)),
            false => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&CACHED_FOR, &self.attributes(ino));
    }

    /// Changes only the size. The kernel would not notice if a test enlarged the image itself.
    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        _: Option<u32>,
        _: Option<u32>,
        _: Option<u32>,
        size: Option<u64>,
        _: Option<TimeOrNow>,
        _: Option<TimeOrNow>,
        _: Option<SystemTime>,
        _: Option<FileHandle>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        _: bool,
        reply: ReplyAttr,
    ) {
        if let Some(size) = size {
            self.image.set_len(size).unwrap();
        }
        reply.attr(&CACHED_FOR, &self.attributes(ino));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(
            FileHandle(0),
            FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES,
        );
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut bytes = vec![0; size as usize];
        let count = self.image.read_at(&mut bytes, offset).unwrap();
        self.answer_later(offset, [count, 0], move || reply.data(&bytes[..count]));
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.image.write_all_at(data, offset).unwrap();
        let count = data.len();
        self.answer_later(offset, [0, count], move || reply.written(count as u32));
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        _: i32,
        reply: ReplyEmpty,
    ) {
        fallocate(
            &self.image,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            offset,
            length,
        )
        .unwrap();
        self.answer_later(offset, [0, 0], move || reply.ok());
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.answer_later(SUPERBLOCK, [0, 0], move || reply.ok());
    }
}
