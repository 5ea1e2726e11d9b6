//! The file system that `raft-engine` writes through.
//!
//! With its default file system, `raft-engine` 0.4.2 panics if a sync fails, loses the errno, reports a full disk as
//! "try again", truncates the log where a read failed, and never syncs the files that it finds at startup. This
//! implementation keeps the first error for [`Files::check`], and changes no file after that error.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};

/// Makes a file or a directory's entries durable. Tests substitute a function that simulates losing unsynced data.
type SyncFile = dyn Fn(&File, &Path) -> io::Result<()> + Send + Sync;

/// The files of one storage.
#[derive(Clone)]
pub(super) struct Files {
    sync: Arc<SyncFile>,
    failure: Arc<OnceLock<io::Error>>,
}

impl Default for Files {
    fn default() -> Self {
        Self::synced_by(|file, _| file.sync_data())
    }
}

impl Files {
    pub(super) fn synced_by(
        sync: impl Fn(&File, &Path) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self {
            sync: Arc::new(sync),
            failure: Arc::default(),
        }
    }

    /// Returns the first error of any of the files.
    pub(super) fn check(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |first| Err(copy(first)))
    }

    pub(super) fn sync(&self, file: &File, path: &Path) -> io::Result<()> {
        self.attempt(|| (self.sync)(file, path))
    }

    pub(super) fn sync_directory(&self, dir: &Path) -> io::Result<()> {
        self.attempt(|| (self.sync)(&File::open(dir)?, dir))
    }

    fn attempt<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.check()?;
        operation().map_err(|error| copy(self.failure.get_or_init(|| error)))
    }

    fn sync_name(&self, path: &Path) -> io::Result<()> {
        path.parent().map_or(Ok(()), |dir| self.sync_directory(dir))
    }

    fn open_with(&self, options: &mut OpenOptions, path: &Path) -> io::Result<LogFile> {
        Ok(LogFile {
            file: self.attempt(|| options.read(true).open(path))?,
            path: path.to_owned(),
            files: self.clone(),
        })
    }
}

fn copy(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

impl FileSystem for Files {
    type Handle = LogFile;
    type Reader = Cursor;
    type Writer = Cursor;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogFile> {
        let created = self.open_with(File::options().write(true).create(true), path.as_ref())?;
        self.sync_name(path.as_ref())?;
        Ok(created)
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<LogFile> {
        let writes = permission == Permission::ReadWrite;
        let opened = self.open_with(File::options().write(writes), path.as_ref())?;
        // The server relies on everything that it reads, so that must be on disk. After a failed sync, Linux marks the
        // unwritten pages as clean. Dropping them from the cache makes reads return what the disk really has.
        self.sync(&opened.file, &opened.path)?;
        let _ = fadvise(&opened.file, 0, None, Advice::DontNeed);
        Ok(opened)
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        self.attempt(|| fs::remove_file(&path))?;
        self.sync_name(path.as_ref())
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.attempt(|| fs::rename(from, &to))?;
        self.sync_name(to.as_ref())
    }

    fn new_reader(&self, log: Arc<LogFile>) -> io::Result<Cursor> {
        Ok(Cursor { log, at: 0 })
    }

    fn new_writer(&self, log: Arc<LogFile>) -> io::Result<Cursor> {
        self.new_reader(log)
    }
}

pub(super) struct LogFile {
    file: File,
    path: PathBuf,
    files: Files,
}

impl Handle for LogFile {
    fn truncate(&self, len: usize) -> io::Result<()> {
        self.files.attempt(|| self.file.set_len(len as u64))
    }

    fn file_size(&self) -> io::Result<usize> {
        Ok(self.files.attempt(|| self.file.metadata())?.len() as usize)
    }

    fn sync(&self) -> io::Result<()> {
        // The engine would panic on an error. The storage calls `check` before it acknowledges anything.
        let _ = self.files.sync(&self.file, &self.path);
        Ok(())
    }
}

/// An independent position in a shared file.
pub(super) struct Cursor {
    log: Arc<LogFile>,
    at: u64,
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let LogFile { file, files, .. } = &*self.log;
        // The engine treats a short read as the end of the file.
        let left = self.log.file_size()?.saturating_sub(self.at as usize);
        let len = left.min(buffer.len());
        files.attempt(|| file.read_exact_at(&mut buffer[..len], self.at))?;
        self.at += len as u64;
        Ok(len)
    }
}

impl Write for Cursor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let LogFile { file, files, .. } = &*self.log;
        files.attempt(|| file.write_all_at(bytes, self.at))?;
        self.at += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Cursor {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.at = match to {
            SeekFrom::Start(at) => at,
            SeekFrom::Current(by) => self.at.saturating_add_signed(by),
            SeekFrom::End(by) => (self.log.file_size()? as u64).saturating_add_signed(by),
        };
        Ok(self.at)
    }
}

impl WriteExt for Cursor {
    fn truncate(&mut self, len: usize) -> io::Result<()> {
        self.at = len as u64;
        // As in `sync`, `check` reports the error. The next start truncates any bytes left after the end.
        let _ = self.log.truncate(len);
        Ok(())
    }

    fn allocate(&mut self, at: usize, len: usize) -> io::Result<()> {
        // Preallocation only makes syncs faster. If the disk is full, the write reports it.
        let _ = fallocate(
            &self.log.file,
            FallocateFlags::empty(),
            at as u64,
            len as u64,
        );
        Ok(())
    }
}
