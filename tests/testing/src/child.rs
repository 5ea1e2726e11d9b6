//! Child processes that end with the test.

use std::fs;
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
