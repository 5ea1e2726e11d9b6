//! The floor for the mount's speed: `passthrough SOURCE DIR` shows one directory at another through FUSE.
//!
//! The kernel may cache names, attributes, listings and pages for ever, and sends every write at once, as it does
//! for the mount. This serves only what `tests/mount/speed` needs, for one user, and nobody else may change SOURCE.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, DirEntry, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirEntryExt, FileExt, PermissionsExt};
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, SystemTime};
use std::{env, io};

use fuser::*;
use rustix::fs::{AtFlags, Mode, OFlags, mkdirat, openat, renameat, unlinkat};

const FOR_EVER: &Duration = &Duration::from_secs(1 << 30);
const KEEP: FopenFlags = FopenFlags::FOPEN_KEEP_CACHE;

/// All handles share one descriptor, which stays open until the kernel forgets the inode.
struct Inode {
    file: File,
    lookups: u64,
    listing: Vec<DirEntry>,
}

#[derive(Default)]
struct State {
    inodes: HashMap<INodeNo, Inode>,
    buffer: Vec<u8>,
}

impl State {
    fn file(&self, inode: INodeNo) -> &File {
        &self.inodes[&inode].file
    }

    fn attributes(&self, inode: INodeNo) -> io::Result<FileAttr> {
        FileAttr::try_from(&self.file(inode).metadata()?)
    }

    fn remember(&mut self, inode: INodeNo, file: File) {
        let new = Inode {
            file,
            lookups: 0,
            listing: Vec::new(),
        };
        self.inodes.entry(inode).or_insert(new).lookups += 1;
    }

    fn open(
        &mut self,
        parent: INodeNo,
        name: &OsStr,
        flags: OFlags,
        mode: u32,
    ) -> io::Result<FileAttr> {
        let open = |flags| openat(self.file(parent), name, flags, Mode::from_raw_mode(mode));
        let file = File::from(match open(flags) {
            Err(rustix::io::Errno::ISDIR) => open(OFlags::RDONLY)?,
            result => result?,
        });
        let attributes = FileAttr::try_from(&file.metadata()?)?;
        self.remember(attributes.ino, file);
        Ok(attributes)
    }
}

struct Passthrough(Mutex<State>);

impl Passthrough {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("there is one thread")
    }
}

/// Unwraps a result, or answers with its error and returns.
macro_rules! or_fail {
    ($reply:ident, $result:expr) => {
        match $result {
            Ok(value) => value,
            Err(error) => return $reply.error(io::Error::from(error).into()),
        }
    };
}

impl Filesystem for Passthrough {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _ = config.set_max_background(u16::MAX);
        let wanted = InitFlags::FUSE_PARALLEL_DIROPS
            | InitFlags::FUSE_EXPLICIT_INVAL_DATA
            | InitFlags::FUSE_HANDLE_KILLPRIV_V2;
        config
            .add_capabilities(wanted)
            .map_err(|missing| io::Error::other(format!("the kernel lacks {missing:?}")))
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let mut state = self.state();
        let found = match state.open(parent, name, OFlags::RDWR, 0) {
            // Inode 0 lets the kernel remember that the name is missing.
            Err(error) if error.kind() == io::ErrorKind::NotFound => FileAttr {
                ino: INodeNo(0),
                ..or_fail!(reply, state.attributes(parent))
            },
            result => or_fail!(reply, result),
        };
        reply.entry(FOR_EVER, &found, Generation(0));
    }

    fn forget(&self, _: &Request, number: INodeNo, lookups: u64) {
        let inodes = &mut self.state().inodes;
        match inodes.get_mut(&number) {
            Some(inode) if inode.lookups > lookups => inode.lookups -= lookups,
            _ => drop(inodes.remove(&number)),
        }
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let found = or_fail!(reply, self.state().attributes(inode));
        reply.attr(FOR_EVER, &found);
    }

    fn setattr(
        &self,
        _: &Request,
        inode: INodeNo,
        mode: Option<u32>,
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
        let state = self.state();
        if let Some(mode) = mode.map(PermissionsExt::from_mode) {
            or_fail!(reply, state.file(inode).set_permissions(mode));
        }
        if let Some(size) = size {
            or_fail!(reply, state.file(inode).set_len(size));
        }
        let found = or_fail!(reply, state.attributes(inode));
        reply.attr(FOR_EVER, &found);
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _: u32,
        _: Owner,
        reply: ReplyEntry,
    ) {
        let mut state = self.state();
        or_fail!(reply, mkdirat(state.file(parent), name, mode.into()));
        let made = or_fail!(reply, state.open(parent, name, OFlags::RDONLY, 0));
        reply.entry(FOR_EVER, &made, Generation(0));
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _: u32,
        _: i32,
        _: bool,
        _: Owner,
        reply: ReplyCreate,
    ) {
        let flags = OFlags::RDWR | OFlags::CREATE;
        let made = or_fail!(reply, self.state().open(parent, name, flags, mode));
        reply.created(FOR_EVER, &made, Generation(0), FileHandle(0), KEEP);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let removed = unlinkat(self.state().file(parent), name, AtFlags::empty());
        or_fail!(reply, removed);
        reply.ok();
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let removed = unlinkat(self.state().file(parent), name, AtFlags::REMOVEDIR);
        or_fail!(reply, removed);
        reply.ok();
    }

    fn rename(
        &self,
        _: &Request,
        old: INodeNo,
        from: &OsStr,
        new: INodeNo,
        to: &OsStr,
        _: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let state = self.state();
        or_fail!(reply, renameat(state.file(old), from, state.file(new), to));
        reply.ok();
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), KEEP);
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let State { inodes, buffer } = &mut *self.state();
        buffer.resize(size as usize, 0);
        let length = or_fail!(reply, inodes[&inode].file.read_at(buffer, offset));
        reply.data(&buffer[..length]);
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        or_fail!(reply, self.state().file(inode).write_all_at(data, offset));
        reply.written(data.len() as u32);
    }

    /// Answers as any filesystem with locks must. After ENOSYS the kernel would stop asking.
    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fsync(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        only_data: bool,
        reply: ReplyEmpty,
    ) {
        let sync = if only_data {
            File::sync_data
        } else {
            File::sync_all
        };
        or_fail!(reply, sync(self.state().file(inode)));
        reply.ok();
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        reply.opened(FileHandle(0), KEEP | FopenFlags::FOPEN_CACHE_DIR);
    }

    fn readdir(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let mut state = self.state();
        let inode = state.inodes.get_mut(&inode).expect("a known inode");
        if offset == 0 {
            let entries = fs::read_dir(format!("/proc/self/fd/{}", inode.file.as_raw_fd()));
            inode.listing = or_fail!(reply, entries.and_then(Iterator::collect));
        }
        for (next, entry) in (1..).zip(&inode.listing).skip(offset as usize) {
            let kind =
                FileType::from_std(or_fail!(reply, entry.file_type())).expect("a known type");
            if reply.add(INodeNo(entry.ino()), next, kind, entry.file_name()) {
                break;
            }
        }
        reply.ok();
    }
}

fn serve(source: &OsStr, dir: &OsStr) -> io::Result<()> {
    let mut state = State::default();
    state.remember(INodeNo::ROOT, File::open(source)?);
    let mut config = Config::default();
    config.mount_options = vec![MountOption::DefaultPermissions];
    mount(Passthrough(Mutex::new(state)), dir, &config)
}

fn main() -> ExitCode {
    let [_, source, dir] = &Vec::from_iter(env::args_os())[..] else {
        eprintln!("usage: passthrough SOURCE DIR");
        return ExitCode::from(2);
    };
    if let Err(error) = serve(source, dir) {
        eprintln!("cannot show {source:?} at {dir:?}: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
