//! The benchmark's queries to the operating system: resource usage of processes, and free ports.

use std::io;
use std::net::{SocketAddr, TcpListener};

use procfs::process::{Process, Stat};
use procfs::{page_size, ticks_per_second};

/// Accumulated CPU time and current memory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// CPU seconds of this process.
    pub(crate) client: f64,
    /// CPU seconds of the servers, if the benchmark started them.
    pub(crate) servers: Option<f64>,
    /// Resident bytes of the servers.
    pub(crate) memory: u64,
}

impl Usage {
    pub(crate) fn now(servers: Option<&[u32]>) -> Self {
        let stat = |&id: &u32| Process::new(id.cast_signed()).ok()?.stat().ok();
        let seconds = |stat: Stat| (stat.utime + stat.stime) as f64 / ticks_per_second() as f64;
        let stats = || servers.into_iter().flatten().filter_map(stat);
        Self {
            client: stat(&std::process::id()).map_or(0., seconds),
            servers: servers.map(|_| stats().map(seconds).sum()),
            memory: servers
                .into_iter()
                .flatten()
                .filter_map(resident_bytes)
                .sum(),
        }
    }

    pub(crate) fn since(&self, before: &Self) -> Self {
        let servers = self.servers.zip(before.servers);
        Self {
            client: self.client - before.client,
            servers: servers.map(|(now, before)| now - before),
            memory: self.memory,
        }
    }
}

/// Returns a process's resident memory, or `None` if it has ended.
#[must_use]
pub fn resident_bytes(process: &u32) -> Option<u64> {
    let pages = Process::new(process.cast_signed()).ok()?.statm().ok()?;
    Some(pages.resident * page_size())
}

/// Returns loopback addresses with unused ports.
pub fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    let listeners: Vec<TcpListener> = (0..count)
        .map(|_| TcpListener::bind(("127.0.0.1", 0)))
        .collect::<io::Result<_>>()?;
    listeners.iter().map(TcpListener::local_addr).collect()
}
