//! Starts, watches and stops the cluster of `fs-node demo`: a lock server and filesystem nodes, each a child process on
//! loopback.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use dlm_admin::nodes::{find, only_volume};
use dlm_locks::Servers;
use tokio::time::{sleep, timeout};

use super::DemoError;
use super::process::Process;

/// How long the processes may take to become ready.
const START_WAIT: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Cluster {
    server: Process,
    endpoint: String,
    nodes: Vec<Process>,
}

impl Cluster {
    /// Starts the lock server on a free loopback port. With `allows_delay`, its links can be slowed later.
    pub(crate) async fn start(allows_delay: bool) -> Result<Self, DemoError> {
        let mut arguments = vec!["lock-server", "--listen", "127.0.0.1:0"];
        arguments.extend(allows_delay.then_some("--allow-faults"));
        let arguments = Vec::from_iter(arguments.into_iter().map(OsString::from));
        let started = Process::start("the lock server".into(), &arguments);
        let mut server = started.map_err(DemoError::Start)?;
        match timeout(START_WAIT, server.first_line()).await {
            Ok(Some(endpoint)) => Ok(Self {
                server,
                endpoint,
                nodes: Vec::new(),
            }),
            Ok(None) => Err(death_error(&mut server).await),
            Err(_) => Err(DemoError::Silent(server.name)),
        }
    }

    /// Returns the lock server's address.
    pub(crate) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    pub(crate) fn servers(&self) -> Servers {
        Servers::parse(&self.endpoint).expect("the address of a server")
    }

    /// Starts `count` nodes with further `flags`, waits until all accept commands, and returns their lockspace.
    pub(crate) async fn start_nodes(
        &mut self,
        count: usize,
        volume: &Path,
        flags: &[String],
    ) -> Result<String, DemoError> {
        for name in (0..count).map(|number| format!("node{number}")) {
            let fixed = ["demo-node", "--name", &name, "--endpoints", &self.endpoint];
            let mut arguments = Vec::from(fixed.map(OsString::from));
            arguments.extend(flags.iter().map(OsString::from));
            arguments.extend(["--volume".into(), volume.into()]);
            let node = Process::start(name, &arguments);
            self.nodes.push(node.map_err(DemoError::Start)?);
        }
        let servers = self.servers();
        let joining = async {
            loop {
                if let Ok(Ok(lockspace)) = only_volume(&servers).await
                    && find(&servers, &lockspace)
                        .await
                        .is_ok_and(|all| all.len() == count)
                {
                    return lockspace;
                }
                sleep(POLL_EVERY).await;
            }
        };
        let joined = self.watching(timeout(START_WAIT, joining)).await?;
        joined.map_err(|_| DemoError::Silent("a node".into()))
    }

    /// Runs `work`, unless one of the processes dies first.
    pub(crate) async fn watching<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<T, DemoError> {
        let mut work = std::pin::pin!(work);
        loop {
            let done = timeout(POLL_EVERY, &mut work).await;
            // The server comes first, because its death also ends the nodes.
            for process in std::iter::once(&mut self.server).chain(&mut self.nodes) {
                if process.has_ended() {
                    return Err(death_error(process).await);
                }
            }
            if let Ok(result) = done {
                return Ok(result);
            }
        }
    }

    /// Stops all nodes, which write back and release their locks.
    ///
    /// # Errors
    /// [`DemoError::Died`] if a node exited with a failure, [`DemoError::Hangs`] if it had to be killed.
    pub(crate) async fn stop_nodes(&mut self) -> Result<(), DemoError> {
        // Stop the nodes concurrently, so that they share one grace period.
        let mut stopping = tokio::task::JoinSet::new();
        for mut node in self.nodes.drain(..) {
            stopping.spawn(async move {
                match node.stop().await {
                    Some(status) if status.success() => Ok(()),
                    Some(_) => Err(death_error(&mut node).await),
                    None => Err(DemoError::Hangs(node.name)),
                }
            });
        }
        stopping.join_all().await.into_iter().collect()
    }

    /// Stops all processes, whatever their state.
    pub(crate) async fn end(mut self) {
        // The caller is ending already, with a result or an error of its own.
        let _ = self.stop_nodes().await;
        self.server.stop().await;
    }
}

async fn death_error(process: &mut Process) -> DemoError {
    DemoError::Died {
        name: process.name.clone(),
        how: process.describe_exit().await,
    }
}
