//! Starts and kills the lock servers that `dlm bench --start` measures on this host.

use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use dlm_admin::inspect;
use dlm_locks::{Client, ConnectOptions, Servers};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::error::BenchError;
use crate::host::free_addresses;

/// How long the servers may take to start.
const READY_MAX: Duration = Duration::from_secs(30);

/// Running servers. Dropping this kills them and removes their files.
pub(crate) struct Cluster {
    servers: Servers,
    processes: Vec<Child>,
    _files: TempDir,
}

impl Cluster {
    /// Starts the servers and waits until they accept a session.
    pub(crate) async fn start(count: usize) -> Result<Self, BenchError> {
        let files = TempDir::new()?;
        let addresses = free_addresses(count)?;
        let program = program();
        let mut cluster = Self {
            servers: endpoints(&addresses),
            processes: Vec::new(),
            _files: files,
        };
        for (number, address) in (1..).zip(&addresses) {
            let mut command = Command::new(&program);
            command.arg("--listen").arg(address.to_string());
            if count > 1 {
                let data = cluster._files.path().join(number.to_string());
                std::fs::create_dir(&data)?;
                command
                    .args(["--id", &number.to_string(), "--data"])
                    .arg(data);
                for (peer, address) in (1..).zip(&addresses) {
                    command.arg("--peer").arg(format!("{peer}={address}"));
                }
            }
            let quiet = command
                // Only the benchmark should get Ctrl-C. It then kills the servers.
                .process_group(0)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            let started = quiet.spawn().map_err(|source| BenchError::NotStarted {
                program: program.display().to_string(),
                source,
            });
            cluster.processes.push(started?);
        }
        cluster.ready().await?;
        Ok(cluster)
    }

    async fn ready(&self) -> Result<(), BenchError> {
        let until = Instant::now() + READY_MAX;
        loop {
            let options = ConnectOptions {
                servers: self.servers.clone(),
                name: "bench".into(),
            };
            match Client::connect(options).await {
                Ok(client) => {
                    client.close().await;
                    return Ok(());
                }
                Err(error) if Instant::now() > until => return Err(error.into()),
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    }

    pub(crate) const fn servers(&self) -> &Servers {
        &self.servers
    }

    /// Returns the process IDs.
    pub(crate) fn processes(&self) -> Vec<u32> {
        self.processes.iter().map(Child::id).collect()
    }

    /// Sends SIGKILL to the leader.
    pub(crate) async fn kill_leader(&mut self) -> Result<(), BenchError> {
        let leader = inspect::cluster(&self.servers).await?.leader;
        // Server IDs start at 1.
        let place = leader.and_then(|number| usize::try_from(number).ok()?.checked_sub(1));
        let leader = place.and_then(|place| self.processes.get_mut(place));
        let unknown = || BenchError::Io(io::Error::other("its servers have no leader"));
        end(leader.ok_or_else(unknown)?);
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.processes.iter_mut().for_each(end);
    }
}

fn end(process: &mut Child) {
    // The process may have exited already.
    let _ = process.kill();
    let _ = process.wait();
}

/// Finds `dlm-server` next to this program, or else on `PATH`.
fn program() -> PathBuf {
    const NAME: &str = "dlm-server";
    let beside = std::env::current_exe().ok();
    let beside = beside.and_then(|this| Some(this.parent()?.join(NAME)));
    beside
        .filter(|path| path.exists())
        .unwrap_or_else(|| NAME.into())
}

fn endpoints(addresses: &[SocketAddr]) -> Servers {
    let all: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    Servers::parse(&all.join(",")).expect("addresses")
}
