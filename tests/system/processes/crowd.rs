//! `Crowd`, a test fixture: lock servers that hold very many locks, distributed in the ways that make listing them
//! expensive. Lock names hash to 256 *slots*, which the servers divide among themselves.

use dlm_core::SlotId;
use dlm_locks::asts::Ast;
use dlm_locks::{Client, Mode, Owner, RequestFlags, ResourceName, Status};
use glockwork_testing::effort::is_long;
use tests::cluster::connect;
use tests::process::Servers;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(super) struct Crowd {
    pub(super) servers: Servers,
    pub(super) at: dlm_locks::Servers,
    /// Keeps the sessions and their locks alive.
    kept: Vec<Box<dyn Send + Sync>>,
    pub(super) locks: usize,
}

impl Crowd {
    pub(super) async fn start(count: usize, more: &[&str]) -> Self {
        let mut arguments = [&["--http-listen", "127.0.0.1:0"], more].concat();
        if !is_long() {
            // A busy machine alone can keep a server waiting for longer than the usual lease.
            arguments.extend(["--server-lease-ms", "1500"]);
        }
        let mut servers = Servers::as_shipped(count, &arguments).await;
        let is_settled = |status: &serde_json::Value| {
            let mut all = status["cluster"]["servers"]
                .as_array()
                .into_iter()
                .flatten();
            status["coverage"]["slots"] == 256
                && all.all(|one| one["slots"].as_u64() >= Some(256 / count as u64))
        };
        servers
            .until(1, "has shared the slots out", is_settled)
            .await;
        Self {
            at: dlm_locks::Servers::parse(&servers.endpoints()).unwrap(),
            servers,
            kept: Vec::new(),
            locks: 0,
        }
    }

    pub(super) async fn join(&self, name: &str) -> Client {
        connect(&self.servers.endpoints(), name).await
    }

    /// Finds names in the lockspace `many` that share a slot.
    pub(super) async fn in_one_slot(&mut self, count: usize) -> Vec<String> {
        let space = self.join("opener").await.lockspace("many").await.unwrap();
        let slot =
            |name: &str| SlotId::of(space.id(), &ResourceName::new(name.as_bytes()).unwrap());
        let first = slot("r0");
        let names = numbered(0..usize::MAX).filter(|name| slot(name) == first);
        let names = names.take(count).collect();
        self.kept.push(Box::new(space));
        names
    }

    /// Asks for locks in the lockspace `many` with a new session. PR is granted, and EX has to wait.
    pub(super) async fn add(&mut self, names: impl IntoIterator<Item = String>, mode: Mode) {
        let client = self.join(&format!("crowd{}", self.kept.len())).await;
        let space = client.lockspace("many").await.unwrap();
        let (asts, mut events) = client.asts();
        for some in Vec::from_iter(names).chunks(256) {
            for name in some {
                let (lock, flags) = (asts.new_lock(), RequestFlags::empty());
                asts.request(&space, lock, name, mode, flags, Owner(0))
                    .unwrap();
            }
            for _ in some.iter().filter(|_| mode == Mode::Pr) {
                let event = events.next().await;
                let Some(Ast::Completion { status, .. }) = event else {
                    panic!("{event:?}");
                };
                assert_eq!(status, Status::Granted);
            }
            self.locks += some.len();
        }
        self.kept.push(Box::new((client, space, asts)));
        tokio::spawn(async move { while events.next().await.is_some() {} });
        let locks = self.locks;
        self.servers
            .until(1, "has all locks", |status| status["locks"] == locks)
            .await;
    }

    /// Runs `dlm`, and returns its output or its error message.
    pub(super) async fn dlm(&self, line: &str) -> Result<String, String> {
        let mut command = self.servers.dlm_command();
        let output = command.args(line.split(' ')).output().await.unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() {
            Ok(said)
        } else {
            Err(said)
        }
    }

    pub(super) async fn request(&self, server: usize, path: &str) -> TcpStream {
        let mut connection = TcpStream::connect(self.servers.http_address(server))
            .await
            .unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n");
        connection.write_all(request.as_bytes()).await.unwrap();
        connection
    }

    pub(super) async fn get(&self, server: usize, path: &str) -> String {
        let (mut connection, mut answer) = (self.request(server, path).await, String::new());
        connection.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{path}: {answer}");
        answer
    }

    /// Reads the counters that a failover increments.
    pub(super) async fn failovers(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for server in self.servers.numbers() {
            let metrics = self.get(server, "/metrics").await;
            let names = [
                "glockwork_false_failovers_total",
                "glockwork_recovery_seconds_count",
                "glockwork_term",
            ];
            for name in &names[..2 + usize::from(is_long())] {
                let line = metrics.lines().find(|line| line.starts_with(name));
                lines.push(line.expect(name).to_owned());
            }
        }
        lines
    }
}

pub(super) fn numbered(numbers: std::ops::Range<usize>) -> impl Iterator<Item = String> {
    numbers.map(|number| format!("r{number}"))
}
