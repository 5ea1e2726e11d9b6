//! A page fault handler without a filesystem, which is the baseline for benchmarks of the node's page faults.

use std::io::{self, PipeReader, PipeWriter};
use std::sync::Arc;
use std::thread::JoinHandle;

use fs_core::limits::PAGE_BYTES;

use super::memfd::UserMemory;
use super::{AbortOnPanic, BusError, Memory, Protection, Share, Userfaultfd, access};

/// Resident pages, and a thread that maps each on a fault. It makes the same system calls as a node's fault handler,
/// without a lock, an inode or a volume.
#[derive(Debug)]
pub struct BareFaults {
    memory: Memory,
    uffd: Arc<Userfaultfd>,
    /// The thread, and the pipe that stops it when closed.
    server: Option<(JoinHandle<()>, PipeWriter)>,
}

/// A mapping of all the pages, each of which faults on its first access.
#[derive(Debug)]
pub struct BareMapping<'a> {
    memory: UserMemory,
    _faults: &'a BareFaults,
}

impl BareFaults {
    /// Allocates the pages and starts the thread. Fails if userfaultfd is unavailable or a system call fails.
    pub fn start(pages: usize) -> io::Result<Self> {
        access::install();
        let memory = Memory::new(c"glockwork-bare", pages * PAGE_BYTES)?;
        memory.zero(0..pages * PAGE_BYTES);
        let uffd = Arc::new(Userfaultfd::open().map_err(io::Error::other)?);
        let (stop, stopped) = io::pipe()?;
        let serving = Arc::clone(&uffd);
        let thread = std::thread::Builder::new().name("bare-faults".into());
        let thread = thread.spawn(move || {
            let _guard = AbortOnPanic;
            serve(&serving, &stop).expect("serving page faults");
        })?;
        Ok(Self {
            memory,
            uffd,
            server: Some((thread, stopped)),
        })
    }

    /// Creates a new mapping of all the pages.
    pub fn map(&self) -> io::Result<BareMapping<'_>> {
        let (share, protection) = (Share::Shared, Protection::ReadWrite);
        let memory = self
            .memory
            .map_user(0, self.memory.len(), share, protection)?;
        self.uffd.register(memory.addr(), memory.len())?;
        Ok(BareMapping {
            memory,
            _faults: self,
        })
    }
}

impl Drop for BareFaults {
    fn drop(&mut self) {
        if let Some((thread, stop)) = self.server.take() {
            drop(stop);
            // The thread reports its own panic.
            let _ = thread.join();
        }
    }
}

impl BareMapping<'_> {
    /// Loads the word at `offset`, a multiple of 8.
    pub fn load_u64(&self, offset: usize) -> Result<u64, BusError> {
        self.memory.load(offset)
    }

    /// Stores a word at `offset`, a multiple of 8.
    pub fn store_u64(&self, offset: usize, value: u64) -> Result<(), BusError> {
        self.memory.store(offset, value)
    }
}

fn serve(uffd: &Userfaultfd, stop: &PipeReader) -> io::Result<()> {
    let mut faults = Vec::new();
    while uffd.wait(stop)? {
        uffd.read(&mut faults)?;
        for fault in faults.drain(..) {
            match fault.protected {
                true => uffd.protect(fault.addr, PAGE_BYTES, false)?,
                false => uffd.map_page(
                    fault.addr,
                    PAGE_BYTES,
                    !fault.write && uffd.maps_protected(),
                )?,
            }
            uffd.wake(fault.addr, PAGE_BYTES)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mapping_shows_the_same_pages() {
        if !glockwork_testing::needs::has("uffd", Userfaultfd::open()) {
            return;
        }
        let faults = BareFaults::start(2).expect("faults");
        let first = faults.map().expect("a mapping");
        assert_eq!(first.load_u64(PAGE_BYTES), Ok(0));
        assert_eq!(first.store_u64(PAGE_BYTES, 7), Ok(()));
        let second = faults.map().expect("a mapping");
        assert_eq!(second.load_u64(PAGE_BYTES), Ok(7));
        assert_eq!(second.store_u64(0, 8), Ok(()));
        assert_eq!(first.load_u64(0), Ok(8));
    }
}
