//! Starts and stops the server processes of a lock service that the benchmark compares with Glockwork.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

/// How long the servers may take to start.
const READY_MAX: Duration = Duration::from_secs(60);
/// The timeout of one connection attempt.
const TRY_MAX: Duration = Duration::from_secs(5);

/// The servers of one service. Dropping this stops them and removes their files.
pub(super) struct Daemons {
    processes: Vec<Child>,
    /// The signal that stops the servers.
    pub(super) stop_signal: Signal,
    files: TempDir,
}

impl Daemons {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            processes: Vec::new(),
            stop_signal: Signal::KILL,
            files: TempDir::new()?,
        })
    }

    /// Returns the servers' temporary directory.
    pub(super) fn files(&self) -> &Path {
        self.files.path()
    }

    /// Starts one more server.
    pub(super) fn start(&mut self, command: &mut Command) -> io::Result<()> {
        let log = File::create(self.log(self.processes.len()))?;
        let command = command
            // Only the benchmark should get Ctrl-C. It then stops the servers.
            .process_group(0)
            .current_dir(self.files())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        self.processes.push(command.spawn()?);
        Ok(())
    }

    /// Returns the path of a server's log.
    pub(super) fn log(&self, number: usize) -> PathBuf {
        self.files().join(format!("log-{number}"))
    }

    /// Repeats `attempt` until it succeeds, a server exits, or [`READY_MAX`] has passed.
    pub(super) async fn ready<T>(
        &mut self,
        attempt: impl AsyncFn() -> io::Result<T>,
    ) -> io::Result<T> {
        let until = Instant::now() + READY_MAX;
        loop {
            let tried = timeout(TRY_MAX, attempt()).await;
            let error = match tried.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            for number in 0..self.processes.len() {
                if self.processes[number].try_wait()?.is_some() {
                    return Err(io::Error::other(self.last_log_line(number)));
                }
            }
            if Instant::now() > until {
                return Err(error);
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns the last line of a server's log, which usually explains its exit.
    fn last_log_line(&self, number: usize) -> String {
        let log = fs::read(self.log(number)).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let last = log.lines().rev().find(|line| !line.trim().is_empty());
        last.unwrap_or("it exited without output").to_owned()
    }

    /// Sends SIGKILL to one server.
    pub(super) fn kill(&mut self, number: usize) {
        let process = &mut self.processes[number];
        // The process may have exited already.
        let _ = process.kill();
        let _ = process.wait();
    }

    /// Returns the process IDs.
    pub(super) fn processes(&self) -> Vec<u32> {
        self.processes.iter().map(Child::id).collect()
    }
}

impl Drop for Daemons {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let id = i32::try_from(process.id()).ok().and_then(Pid::from_raw);
            // The kernel cannot reuse the ID of a child that has not been reaped.
            if let (Ok(None), Some(id)) = (process.try_wait(), id) {
                let _ = kill_process(id, self.stop_signal);
            }
        }
        for process in &mut self.processes {
            let _ = process.wait();
        }
    }
}
