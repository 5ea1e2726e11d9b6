//! [`Site`], the fixture for tests of TLS and connections: a temporary directory in which a test issues certificates
//! and runs our programs.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use dlm_locks::Tls;
pub(crate) use glockwork_testing::certificates::authority;
use glockwork_testing::certificates::{Authority, issue, named};
use glockwork_testing::programs::program;
use glockwork_testing::servers::Leases;
use tempfile::TempDir;
use tests::process::{PATIENCE, Process};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

pub(crate) const SERVER: &str = "dlm-server --listen 127.0.0.1:0";
pub(crate) const AGENT: &str = "dlm fence agent --listen 127.0.0.1:0 --engine none.sock";
const RULES: &str = "servers = [\"server*\"]\n[[access]]\nname = \"*\"\nlockspaces = [\"*\"]\n";

/// Returns the command-line options for the certificate files that [`Site::issue`] wrote.
pub(crate) fn tls(name: &str) -> String {
    let rules = if name.starts_with("server") {
        "--config rules.toml"
    } else {
        ""
    };
    format!("{} {rules}", cert_flags(name))
}

/// Works like [`tls`], but omits a server's file of access rules.
pub(crate) fn cert_flags(name: &str) -> String {
    format!("--tls-ca {name}.ca --tls-cert {name}.pem --tls-key {name}.key")
}

/// Returns free ports of a loopback address that no other test uses.
pub(crate) fn free<const N: usize>(ip: &str) -> [String; N] {
    let sockets = [(); N].map(|()| TcpListener::bind((ip, 0)).unwrap());
    sockets.map(|socket| socket.local_addr().unwrap().to_string())
}

/// Returns the command of one server of a cluster.
pub(crate) fn member(id: usize, all: &[String]) -> String {
    let peers: Vec<_> = (1..)
        .zip(all)
        .map(|(id, at)| format!("--peer {id}={at}"))
        .collect();
    format!(
        "dlm-server --id {id} --data data{id} --listen {} {}",
        all[id - 1],
        peers.join(" ")
    )
}

pub(crate) struct Site {
    dir: TempDir,
    started: Cell<usize>,
    /// The variables from which the servers take their leases.
    leases: BTreeMap<String, String>,
}

impl Site {
    pub(crate) fn new() -> Self {
        Self::with(Leases::LONG)
    }

    pub(crate) fn with(leases: Leases) -> Self {
        let site = Self {
            dir: TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
            started: Cell::new(0),
            leases: leases.prepare(),
        };
        site.write("rules.toml", RULES);
        site
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    pub(crate) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap()
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        fs::write(self.path(file), text).unwrap();
    }

    pub(crate) fn issue(&self, by: &Authority, names: &[&str]) {
        for name in names {
            self.issue_until(by, name, 4000);
        }
    }

    pub(crate) fn issue_until(&self, by: &Authority, name: &str, year: i32) {
        self.issue_for(by, name, rcgen::date_time_ymd(year, 1, 1).into());
    }

    pub(crate) fn issue_for(&self, by: &Authority, name: &str, until: SystemTime) {
        let mut params = named(name, &["127.0.0.1", "127.0.71.1", "fe80::1", "fe80::2"]);
        params.not_after = until.into();
        let (certificate, key) = issue(by, &params);
        self.write(&format!("{name}.pem"), &certificate);
        self.write(&format!("{name}.ca"), &by.pem());
        self.write(&format!("{name}.key"), &key);
    }

    /// Builds a command from space-separated words.
    pub(crate) fn command(&self, line: &str) -> Command {
        let words = line.split_whitespace().map(|word| match word {
            "dlm" | "dlm-server" | "fs-node" => program(word),
            _ => word.into(),
        });
        // Reset the signal actions: under nohup, SIGHUP would be ignored and prove nothing.
        let mut command = Command::new("env");
        command
            .arg("--default-signal")
            .args(words)
            .envs(&self.leases)
            .current_dir(&self.dir)
            .kill_on_drop(true);
        command
    }

    pub(crate) fn start(&self, line: &str) -> Process {
        let number = self.started.replace(self.started.get() + 1);
        Process::start(
            line,
            &mut self.command(line),
            &self.path(&format!("{number}.log")),
        )
        .unwrap()
    }

    /// Starts a lock server. Returns its address once it serves.
    pub(crate) async fn server(&self, line: &str) -> (String, Process) {
        let mut server = self.start(line);
        (word_after(&mut server, "serving on ").await, server)
    }

    /// Starts a lone server with the certificate `server`.
    pub(crate) async fn tls_server(&self) -> (String, Process) {
        self.server(&format!("{SERVER} {}", tls("server"))).await
    }

    /// Formats the file `volume`, and starts a node that uses it. Returns the node's address once it accepts commands.
    pub(crate) async fn node(&self, line: &str) -> (String, Process) {
        let mkfs = "fs-node mkfs -q -j 1 -J 8 -t test:glockwork volume 64m";
        self.succeeds(mkfs).await;
        let mut node = self.start(line);
        (word_after(&mut node, "accepts commands at ").await, node)
    }

    /// Reads the files that [`Self::issue`] wrote.
    pub(crate) fn read_tls(&self, name: &str) -> Tls {
        let [ca, cert, key] = ["ca", "pem", "key"].map(|end| self.path(&format!("{name}.{end}")));
        Tls::read(&ca, Some((&cert, &key))).unwrap()
    }

    /// Runs a command, and returns its error message if it fails.
    pub(crate) async fn run(&self, line: &str) -> Result<(), String> {
        let output = timeout(PATIENCE, self.command(line).output()).await;
        let output = output.expect(line).unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        output.status.success().then_some(()).ok_or(said)
    }

    /// Runs a command, and returns its standard output, whatever its exit status.
    pub(crate) async fn printed(&self, line: &str) -> String {
        let output = self.command(line).output().await.unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    /// Repeats a command until it succeeds.
    pub(crate) async fn succeeds(&self, line: &str) {
        let begun = Instant::now();
        while let Err(said) = self.run(line).await {
            assert!(begun.elapsed() < PATIENCE, "{line}: {said}");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Checks that a command fails with one line that names the cause.
    pub(crate) async fn fails(&self, line: &str, cause: &str) {
        let said = self.run(line).await.expect_err(line);
        assert!(
            said.contains(cause) && !said.contains("start one"),
            "{line}: {said}"
        );
        assert_eq!(said.lines().count(), 1, "{line}: {said}");
    }
}

/// Waits until a process has printed `words`, and returns the word after them.
pub(crate) async fn word_after(process: &mut Process, words: &str) -> String {
    let begun = Instant::now();
    loop {
        let has_ended = process.ended().is_some();
        if let Some((_, rest)) = process.log().split_once(words)
            && let Some((word, _)) = rest.split_once([' ', ';', '/', '\n'])
        {
            return word.to_owned();
        }
        assert!(
            !has_ended && begun.elapsed() < PATIENCE,
            "no \"{words}\" in {}",
            process.log_tail()
        );
        sleep(Duration::from_millis(20)).await;
    }
}
