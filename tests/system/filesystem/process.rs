//! Programs that a test starts, and their HTTP ports.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use dlm_admin::nodes::NodeHandle;
use glockwork_testing::programs::program;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use super::outside::until;
use super::stage::Stage;

/// A child process that is killed on drop.
pub(crate) struct Process {
    child: Child,
    log: NamedTempFile,
}

impl Process {
    pub(crate) fn start(command: &mut Command) -> Self {
        let log = NamedTempFile::new().expect("a file");
        command
            .stdin(Stdio::null())
            .stderr(log.reopen().expect("the file"));
        let child = command.spawn().expect("a process");
        Self { child, log }
    }

    pub(crate) fn node(stage: &Stage, name: &str) -> Self {
        Self::start(
            Command::new(program("fs-node"))
                .args(["run", "--allow-faults", "--quota=account", "--name", name])
                .args(["--http-listen=127.0.0.1:0", "--volume"])
                .arg(stage.volume())
                .arg(format!("--endpoints={}", stage.servers()))
                .env_remove("RUST_LOG"),
        )
    }

    /// Waits for a log line that contains `words`, and returns the rest of the line.
    pub(crate) fn says(&self, words: &str) -> String {
        let rest = || {
            let said = self.said();
            Some(said.split_once(words)?.1.split_once('\n')?.0.to_owned())
        };
        until(words, || rest().is_some());
        rest().expect("a log only grows")
    }

    fn said(&self) -> String {
        std::fs::read_to_string(self.log.path()).expect("a log")
    }

    /// Waits until a node has joined, and returns the address of its HTTP port.
    pub(crate) fn http(&self) -> String {
        self.says("metrics are at http://").replace("/metrics", "")
    }

    pub(crate) fn handle(&self, stage: &Stage) -> NodeHandle {
        let rest = self.says("takes orders at ");
        let (address, _) = rest.split_once(';').expect("an address");
        stage.block_on(async { NodeHandle::new("node", address, None).expect("a handle") })
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("sent");
    }

    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        until("it ends", || {
            self.child.try_wait().expect("a child").is_some()
        });
        self.child.wait().expect("a child").code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        // The harness shows it if the test fails.
        println!("{}", self.said());
    }
}

/// Returns the whole HTTP response, or an empty string if the connection fails.
pub(crate) fn get(address: &str, path: &str) -> String {
    let mut answer = String::new();
    let _ = TcpStream::connect(address).and_then(|mut stream| {
        stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
        stream.read_to_string(&mut answer)
    });
    answer
}
