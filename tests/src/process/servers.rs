//! A test fixture: a cluster of `dlm-server` processes on loopback addresses, which a test can kill, suspend and
//! restart.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Output;
use std::time::{Duration, Instant};

use glockwork_testing::lease_faults::LeaseFaults;
use glockwork_testing::net::free_addresses;
use glockwork_testing::programs::program;
use glockwork_testing::servers::{Leases, server};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::{PATIENCE, Process, output, run};

/// The timeout for one request to a server.
const ANSWER_WAIT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug)]
pub struct ServersOptions {
    /// The number of servers. 1 starts a standalone server.
    pub count: usize,
    pub leases: Leases,
    /// Extra command-line arguments for each server, such as `--allow-faults`.
    pub arguments: Vec<String>,
    /// Data directories that override the default, by server number.
    pub elsewhere: BTreeMap<usize, PathBuf>,
}

impl ServersOptions {
    #[must_use]
    pub fn new(count: usize, arguments: &[&str]) -> Self {
        Self {
            count,
            arguments: arguments.iter().copied().map(String::from).collect(),
            leases: Leases::AsShipped,
            elsewhere: BTreeMap::new(),
        }
    }
}

/// The servers, numbered from 1. Dropping this kills them and removes their files. If the test has failed, it first
/// prints the end of their logs.
#[derive(Debug)]
pub struct Servers {
    options: ServersOptions,
    addresses: Vec<SocketAddr>,
    /// The most recently started process of each server.
    processes: Vec<Option<Process>>,
    dir: TempDir,
}

impl Servers {
    /// Works like [`Self::start`], with long leases and the default data directories.
    pub async fn new(count: usize, arguments: &[&str]) -> Self {
        Self::with(Leases::LONG, count, arguments).await
    }

    /// Works like [`Self::new`], for a test of real time.
    pub async fn as_shipped(count: usize, arguments: &[&str]) -> Self {
        Self::with(Leases::AsShipped, count, arguments).await
    }

    pub async fn with(leases: Leases, count: usize, arguments: &[&str]) -> Self {
        Self::start(ServersOptions {
            leases,
            ..ServersOptions::new(count, arguments)
        })
        .await
    }

    /// Starts the servers and waits until all are ready.
    ///
    /// # Panics
    /// If they cannot be started, or are not ready in time.
    pub async fn start(options: ServersOptions) -> Self {
        let addresses = free_addresses(options.count);
        let mut servers = Self {
            processes: addresses.iter().map(|_| None).collect(),
            dir: tempfile::tempdir().expect("a temporary directory"),
            addresses,
            options,
        };
        for number in servers.numbers() {
            servers.run(number);
        }
        servers.ready().await;
        // A leader is elected before the slowest server has joined, and until then that server's number is unknown.
        let count = servers.addresses.len();
        let knows_all = |status: &Value| {
            status["cluster"]["servers"]
                .as_array()
                .is_some_and(|all| all.len() == count)
        };
        for number in servers.numbers().filter(|_| count > 1) {
            servers.until(number, "knows all servers", knows_all).await;
        }
        servers
    }

    #[must_use]
    pub fn lease_faults(&self) -> LeaseFaults {
        LeaseFaults::new(self.dir.path())
    }

    pub fn numbers(&self) -> impl Iterator<Item = usize> + use<> {
        1..=self.addresses.len()
    }

    /// Returns a server's address.
    #[must_use]
    pub fn endpoint(&self, number: usize) -> String {
        self.addresses[number - 1].to_string()
    }

    /// Returns all servers' addresses as `A,B,C`.
    #[must_use]
    pub fn endpoints(&self) -> String {
        let all: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        all.join(",")
    }

    /// Returns a directory for the test's own files.
    #[must_use]
    pub fn dir(&self) -> &std::path::Path {
        self.dir.path()
    }

    pub fn process(&mut self, number: usize) -> &mut Process {
        let process = self.processes[number - 1].as_mut();
        process.expect("the server was started")
    }

    /// Kills a server with SIGKILL. Its files stay.
    pub async fn kill(&mut self, number: usize) {
        self.process(number).kill().await;
    }

    /// Suspends a server with SIGSTOP; see [`Process::resume`].
    pub fn stop(&mut self, number: usize) {
        self.process(number).stop();
    }

    pub fn resume(&mut self, number: usize) {
        self.process(number).resume();
    }

    /// Restarts a server that has exited, with its existing files.
    ///
    /// # Panics
    /// If it is still running.
    pub fn restart(&mut self, number: usize) {
        let ended = self.process(number).ended();
        assert!(ended.is_some(), "server {number} runs");
        self.run(number);
    }

    /// Kills a server, and restarts it without waiting until it is ready.
    pub async fn crash(&mut self, number: usize) {
        self.kill(number).await;
        self.restart(number);
    }

    pub async fn kill_all(&mut self) {
        for number in self.numbers() {
            self.kill(number).await;
        }
    }

    pub fn restart_all(&mut self) {
        self.numbers().for_each(|number| self.restart(number));
    }

    /// Gives a server a new address. Each server gets it in its settings at its next start.
    pub fn readdress(&mut self, number: usize) {
        self.addresses[number - 1] = free_addresses(1)[0];
    }

    /// Waits until every running server is ready: it responds and, if it is in a cluster, reports a leader.
    ///
    /// # Panics
    /// If that takes too long, or a server exits.
    pub async fn ready(&mut self) {
        for number in self.numbers() {
            if self.process(number).ended().is_none() {
                self.until(number, "is ready", is_ready).await;
            }
        }
    }

    /// Waits until a server's status (`dlm status --json`) satisfies `is_so`.
    ///
    /// # Panics
    /// If that takes too long, or the server exits.
    pub async fn until(&mut self, number: usize, what: &str, is_so: impl Fn(&Value) -> bool) {
        let before = Instant::now();
        let mut last = None;
        loop {
            if let Some(status) = self.status(number).await {
                if is_so(&status) {
                    return;
                }
                last = Some(status);
            }
            let ended = self.process(number).ended();
            assert!(ended.is_none(), "server {number} ended: {ended:?}");
            assert!(
                before.elapsed() < PATIENCE,
                "server {number} {what}: not within {PATIENCE:?}; it said last: {last:?}"
            );
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns a server's status, or `None` if the request fails or times out.
    pub async fn status(&self, number: usize) -> Option<Value> {
        let output = self
            .dlm(&self.endpoint(number), &["status", "--json"])
            .await?;
        let document = output.status.success().then_some(output.stdout)?;
        serde_json::from_slice(&document).ok()
    }

    /// Fetches the metrics of a server that was started with `--metrics-listen`.
    ///
    /// # Panics
    /// If it serves none.
    pub async fn metrics(&self, number: usize) -> String {
        self.get(number, "/metrics").await
    }

    /// Returns the address of the port of [`Self::metrics`].
    #[must_use]
    pub fn http_address(&self, number: usize) -> String {
        let process = self.processes[number - 1].as_ref();
        let said = process.expect("the server was started").log();
        let at = said.rsplit("metrics are at http://").next();
        let at = at.and_then(|rest| rest.split('/').next());
        at.expect("the server says where they are").to_owned()
    }

    /// Fetches a path from that port, with the head of the reply.
    pub async fn get(&self, number: usize, path: &str) -> String {
        let at = self.http_address(number);
        let mut connection = TcpStream::connect(&at).await.expect("its metrics");
        let request = format!("GET {path} HTTP/1.1\r\nHost: {at}\r\nConnection: close\r\n\r\n");
        let mut reply = String::new();
        let asking = async {
            connection.write_all(request.as_bytes()).await?;
            connection.read_to_string(&mut reply).await
        };
        let asked = timeout(ANSWER_WAIT, asking).await.expect("its metrics");
        asked.expect("its metrics");
        reply
    }

    /// Runs `dlm` against `endpoint` and returns its output. On timeout, kills it and returns `None`.
    pub async fn dlm(&self, endpoint: &str, arguments: &[&str]) -> Option<Output> {
        let mut command = self.dlm_command();
        command.env("GLOCKWORK_ENDPOINTS", endpoint);
        let output = command.args(arguments).output();
        let output = timeout(ANSWER_WAIT, output).await.ok()?;
        Some(output.expect("dlm runs"))
    }

    /// Runs `dlm` against all servers, and returns its standard output, whatever its exit status. On timeout, kills it
    /// and returns `None`.
    pub async fn printed(&self, arguments: &[&str]) -> Option<String> {
        let output = self.dlm(&self.endpoints(), arguments).await?;
        Some(String::from_utf8(output.stdout).expect("UTF-8"))
    }

    /// Prepares a `dlm` command that uses all servers. The process is killed when its handle is dropped.
    #[must_use]
    pub fn dlm_command(&self) -> Command {
        let mut command = Command::new(program("dlm"));
        command.env("GLOCKWORK_ENDPOINTS", self.endpoints());
        command.kill_on_drop(true);
        command
    }

    /// Runs `dlm fault …` against a server, which forwards the fault to the others.
    ///
    /// # Panics
    /// If the command times out or fails. Servers that are not running miss the fault, which counts as a failure only
    /// if `all_take_it` is set.
    pub async fn fault(&self, at: usize, arguments: &[&str], all_take_it: bool) {
        let arguments = [&["fault"], arguments].concat();
        let output = self.dlm(&self.endpoint(at), &arguments).await;
        let output = output.expect("faults are never held up");
        let said = String::from_utf8_lossy(&output.stderr);
        let expected =
            output.status.success() || (!all_take_it && said.contains("applied the change"));
        assert!(expected, "{arguments:?}: {said}");
    }

    /// Ends the session of a node that the test has killed, without a wait for its lease.
    pub async fn bury(&self, name: &str) {
        run(self.dlm_command().args(["evict", name])).await;
        // This fails if the servers have fenced it already.
        output(self.dlm_command().args(["fence", "confirm", name])).await;
    }

    fn run(&mut self, number: usize) {
        let own = || self.dir.path().join(format!("server{number}"));
        let elsewhere = self.options.elsewhere.get(&number).cloned();
        let data = elsewhere.unwrap_or_else(own);
        fs::create_dir_all(&data).expect("a directory for a server");
        let mut command = Command::from(server(self.options.leases, std::process::Command::new));
        // The measurements of failovers need servers that do not poll.
        if !matches!(self.options.leases, Leases::AsShipped) {
            self.lease_faults().prepare_server(command.as_std_mut());
        }
        command.arg("--listen").arg(self.endpoint(number));
        if self.addresses.len() > 1 {
            command
                .args(["--id", &number.to_string()])
                .arg("--data")
                .arg(&data);
            for peer in self.numbers() {
                let address = self.endpoint(peer);
                command.arg("--peer").arg(format!("{peer}={address}"));
            }
        }
        command
            .args(&self.options.arguments)
            .env("STATE_DIRECTORY", self.dir.path());
        let log = self.dir.path().join(format!("server{number}.log"));
        let process = Process::start(&format!("server {number}"), &mut command, &log);
        self.processes[number - 1] = Some(process.expect("a server starts"));
    }
}

/// Returns whether a server is ready. A standalone server is ready as soon as it responds. A cluster member must report
/// a leader; 0 or null means that there is none.
fn is_ready(status: &Value) -> bool {
    match status.get("leader") {
        None => true,
        Some(leader) => leader.as_u64().is_some_and(|leader| leader != 0),
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for process in self.processes.iter().flatten() {
                eprintln!("{}", process.log_tail());
            }
        }
    }
}
