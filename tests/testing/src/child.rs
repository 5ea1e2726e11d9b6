//! Child processes that end with the test, their signals, and scripts that stand in for other programs.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use crate::wait::until;

/// A child process that is killed on drop.
#[derive(Debug)]
pub struct Killed(pub Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A [`Killed`] whose standard error goes to a log. A test that fails shows the log.
#[derive(Debug)]
pub struct Process {
    child: Killed,
    log: NamedTempFile,
}

impl Process {
    pub fn start(command: &mut Command) -> Self {
        let log = NamedTempFile::new().expect("a file");
        command.stdin(Stdio::null());
        command.stderr(log.reopen().expect("the file"));
        let child = Killed(command.spawn().expect("a process"));
        Self { child, log }
    }

    pub fn id(&self) -> u32 {
        self.child.0.id()
    }

    /// Waits for a log line that contains `words`, and returns the rest of the line.
    #[track_caller]
    pub fn says(&self, words: &str) -> String {
        let rest = || {
            let said = self.said();
            Some(said.split_once(words)?.1.split_once('\n')?.0.to_owned())
        };
        until(words, || rest().is_some());
        rest().expect("a log only grows")
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.log).expect("a log")
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child.0), signal).expect("sent");
    }

    /// Waits until the process has exited. Returns `None` if a signal ended it.
    #[track_caller]
    pub fn exit_code(&mut self) -> Option<i32> {
        let child = &mut self.child.0;
        until("it ends", || child.try_wait().expect("a child").is_some());
        child.wait().expect("a child").code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        println!("{}", self.said());
    }
}

/// Sends a signal to a child of tokio, which must not have been reaped.
#[track_caller]
pub fn signal(child: &tokio::process::Child, signal: Signal) {
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    kill_process(pid.expect("the child is not reaped yet"), signal).expect("sent");
}

/// Writes an executable script. A child process writes the file: if this process had it open for writing while another
/// test forks, it could not be executed.
pub fn write_program(path: &Path, script: &str) {
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"printf %s "$1" >"$0" && chmod 755 "$0""#]);
    let written = shell.arg(path).arg(script).status();
    assert!(written.expect("a shell").success());
}
