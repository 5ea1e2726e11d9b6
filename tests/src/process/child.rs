//! A child process that a test can signal, kill and wait for.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use glockwork_testing::wait::eventually;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};

/// How many of a log's last lines are shown.
const LOG_LINES_SHOWN: usize = 60;

/// A child process. Its whole process group is killed when this is dropped or the test ends.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
    /// Kills the group when its input closes. Ctrl-C reaches only the test's own group, and runs no destructor.
    _watchdog: Child,
}

impl Process {
    /// Starts the process, and appends its output to `log`.
    pub fn start(name: &str, command: &mut Command, log: &Path) -> io::Result<Self> {
        let said: File = OpenOptions::new().create(true).append(true).open(log)?;
        let child = command
            .stdin(Stdio::null())
            .stdout(said.try_clone()?)
            .stderr(said)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let group = child.id().expect("nobody has waited for it");
        let watchdog = Command::new("sh")
            .args(["-c", "read -r _; kill -KILL 0"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(group.cast_signed())
            .spawn()?;
        Ok(Self {
            name: name.into(),
            child,
            log: log.into(),
            _watchdog: watchdog,
        })
    }

    /// Returns the name used in messages.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the process ID, or `None` once the process has been reaped.
    #[must_use]
    pub fn pid(&self) -> Option<Pid> {
        Pid::from_raw(i32::try_from(self.child.id()?).ok()?)
    }

    /// Sends a signal, unless the process has been reaped.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid() {
            // The process has not been reaped, so its ID cannot have been reused.
            kill_process(pid, signal).unwrap_or_else(|error| panic!("{}: {error}", self.name));
        }
    }

    /// Suspends the process with SIGSTOP, to imitate a suspended machine.
    pub fn stop(&self) {
        self.signal(Signal::STOP);
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Kills the process group with SIGKILL, and waits for the process to exit.
    pub async fn kill(&mut self) {
        self.kill_group();
        self.wait().await;
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub async fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait().await
    }

    pub async fn wait(&mut self) -> ExitStatus {
        self.child.wait().await.expect("it is our child")
    }

    /// Returns the exit status, if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("it is our child")
    }

    /// Returns the whole log.
    #[must_use]
    pub fn log(&self) -> String {
        let said = fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&said).into_owned()
    }

    /// Waits until the log contains `words`.
    pub async fn until_it_says(&self, words: &str) {
        eventually(words, async || self.log().contains(words)).await;
    }

    /// Returns the last lines of the log, headed by the process's name.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let said = self.log();
        let lines: Vec<&str> = said.lines().collect();
        let last = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
        format!(
            "--- {} ({})\n{}\n",
            self.name,
            self.log.display(),
            last.join("\n")
        )
    }

    fn kill_group(&self) {
        if let Some(pid) = self.pid() {
            // The process leads its group, so its ID is the group's. After it is reaped, the ID may be reused.
            let _ = kill_process_group(pid, Signal::KILL);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill_group();
    }
}
