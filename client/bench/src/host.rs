//! The benchmark's queries to the operating system: resource usage of processes, free ports, installed programs.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::{env, fs, io};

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
        let seconds = |process: &str| seconds(process).unwrap_or_default();
        let all = servers.unwrap_or_default();
        Self {
            client: seconds("self"),
            servers: servers.map(|all| all.iter().map(|id| seconds(&id.to_string())).sum()),
            memory: all.iter().filter_map(|id| memory(&id.to_string())).sum(),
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

/// Returns a process and all its descendants. A database may run one process per client.
pub(crate) fn family(process: u32) -> Vec<u32> {
    let mut all = vec![process];
    let mut at = 0;
    while let Some(parent) = all.get(at) {
        let threads = fs::read_dir(format!("/proc/{parent}/task"));
        for thread in threads.into_iter().flatten().flatten() {
            let children = fs::read_to_string(thread.path().join("children"));
            let children = children.unwrap_or_default();
            all.extend(children.split_whitespace().flat_map(str::parse::<u32>));
        }
        at += 1;
    }
    all
}

/// Reads user plus system time from `stat`.
fn seconds(process: &str) -> Option<f64> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The program's name may have spaces and parentheses in it.
    let fields = stat.rsplit_once(')')?.1.split_whitespace();
    let ticks: Vec<u64> = fields
        .skip(11)
        .take(2)
        .filter_map(|field| field.parse().ok())
        .collect();
    Some(ticks.iter().sum::<u64>() as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// Reads the resident bytes from `statm`.
fn memory(process: &str) -> Option<u64> {
    let pages = fs::read_to_string(format!("/proc/{process}/statm")).ok()?;
    let resident: u64 = pages.split_whitespace().nth(1)?.parse().ok()?;
    Some(resident * rustix::param::page_size() as u64)
}

/// Returns loopback addresses with unused ports.
pub(crate) fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    let listeners: Vec<TcpListener> = (0..count)
        .map(|_| TcpListener::bind(("127.0.0.1", 0)))
        .collect::<io::Result<_>>()?;
    listeners.iter().map(TcpListener::local_addr).collect()
}

/// Finds a program on `PATH`.
pub(crate) fn on_path(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").filter(|path| !path.is_empty())?;
    let places = env::split_paths(&path).map(|directory| directory.join(name));
    places.into_iter().find(|program| program.is_file())
}
