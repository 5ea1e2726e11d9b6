//! The `fault` scenario of `fs-node bench`. It times page faults that a node serves from its cache, and compares them
//! with *bare* faults, whose handler replies at once without a node. A trial is one timed measurement of both.
//!
//! All threads run on one CPU, because waking a thread on another CPU takes longer than a page fault.

use std::rc::Rc;
use std::time::Duration;
use std::{fs, io};

use fs_node_filesystem::cache::BareFaults;
use fs_node_filesystem::{BusError, IoError, Node, Protection, Share};
use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::BenchError;
use super::fixture::Fixture;
use super::tally::{Case, Tally, Trial};

const PAGE_BYTES: usize = 4096;
/// The number of pages in a batch. Each batch touches them in order, in a new mapping.
const PAGES: usize = 256;

/// The kind of access that causes the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Touch {
    Load,
    Store,
    StoreAfterLoad,
}

pub(super) fn cases(fixture: &Fixture) -> Result<Vec<Case>, BenchError> {
    let inode = fixture.file("faults", PAGES * PAGE_BYTES)?;
    let bare = BareFaults::start(PAGES).map_err(BenchError::system("faults without a node"))?;
    let bare = Rc::new(bare);
    let case = |(touch, what): (Touch, &str)| {
        let (node, bare) = (fixture.first().clone(), Rc::clone(&bare));
        let trial = Box::new(move |duration| touch.trial(duration, &node, inode, &bare));
        let what = what.to_owned();
        Case { what, trial }.warmed_up()
    };
    let all = [
        (Touch::Load, "load"),
        (Touch::Store, "store"),
        (Touch::StoreAfterLoad, "store after load"),
    ];
    all.into_iter().map(case).collect()
}

impl Touch {
    fn trial(
        self,
        duration: Duration,
        node: &Node,
        inode: u64,
        bare: &BareFaults,
    ) -> Result<Trial, BenchError> {
        let bare = |tally: &mut Tally| {
            let mapping = bare.map().map_err(BenchError::system("mapping pages"))?;
            let load = |at| mapping.load_u64(at);
            self.every_page(tally, load, |at| mapping.store_u64(at, 1))
        };
        let node = |tally: &mut Tally| {
            let (share, protection) = (Share::Shared, Protection::ReadWrite);
            let mapping = node.map(inode, 0, PAGES * PAGE_BYTES, share, protection)?;
            let load = |at| mapping.try_load_u64(at);
            self.every_page(tally, load, |at| mapping.try_store_u64(at, 1))
        };
        // The faulting thread and the fault handler run alternately, so one CPU is enough.
        let _pinned = OneCpu::pin()?;
        Trial::with_baseline(duration, bare, node)
    }

    /// Measures the time to touch every page of a new mapping once.
    fn every_page(
        self,
        tally: &mut Tally,
        load: impl Fn(usize) -> Result<u64, BusError>,
        store: impl Fn(usize) -> Result<(), BusError>,
    ) -> Result<(), BenchError> {
        let load = |page: usize| Ok(load(page * PAGE_BYTES).map(drop).map_err(IoError::from)?);
        let store = |page: usize| Ok(store(page * PAGE_BYTES).map_err(IoError::from)?);
        match self {
            Self::Load => tally.time(PAGES, load),
            Self::Store => tally.time(PAGES, store),
            Self::StoreAfterLoad => {
                (0..PAGES).try_for_each(load)?;
                tally.time(PAGES, store)
            }
        }
    }
}

/// Pins all threads to one CPU until it is dropped, including threads that start meanwhile.
struct OneCpu {
    /// The previous affinity mask.
    all: CpuSet,
}

impl OneCpu {
    fn pin() -> Result<Self, BenchError> {
        let refused = BenchError::system("pinning to one CPU");
        let all = sched_getaffinity(None).map_err(|errno| refused(errno.into()))?;
        // Use the last CPU, because the system's own work tends to run on the first.
        let last = (0..CpuSet::MAX_CPU).rev().find(|&one| all.is_set(one));
        let mut one = CpuSet::new();
        one.set(last.unwrap_or(0));
        set_affinity_of_all_threads(&one).map_err(refused)?;
        Ok(Self { all })
    }
}

impl Drop for OneCpu {
    fn drop(&mut self) {
        // The previous mask was valid, so this should not fail.
        let _ = set_affinity_of_all_threads(&self.all);
    }
}

fn set_affinity_of_all_threads(processors: &CpuSet) -> io::Result<()> {
    for thread in fs::read_dir("/proc/self/task")? {
        let name = thread?.file_name();
        let number = name.to_str().and_then(|name| name.parse().ok());
        match sched_setaffinity(number.and_then(Pid::from_raw), processors) {
            // ESRCH: the thread has exited meanwhile.
            Ok(()) | Err(Errno::SRCH) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}
