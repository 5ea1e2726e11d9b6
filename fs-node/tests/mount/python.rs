//! A Python process that evaluates the expressions that a mount test sends it, with the functions of `python.py`.
//!
//! It makes the calls that would need `unsafe` here, and those that may end in `SIGBUS`.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use glockwork_testing::needs::has;

use crate::stage::Stage;

/// Dropping it waits until the process has ended, and with it its files and mappings.
pub(crate) struct Python {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Python {
    /// Returns `None` if this machine has no Python 3.10 or later.
    pub(crate) fn start(stage: &Stage) -> Option<Self> {
        Self::with(stage, "python3", "from os import splice")
    }

    /// Starts an interpreter in which the statement `import` works, and runs that statement.
    pub(crate) fn with(stage: &Stage, feature: &str, import: &str) -> Option<Self> {
        // Only the distribution's interpreter sees the distribution's packages.
        let found = ["/usr/bin/python3", "python3"].into_iter().find(|python| {
            let output = Command::new(python).args(["-c", import]).output();
            output.is_ok_and(|output| output.status.success())
        });
        if !has(feature, found.ok_or("no python3 can import it")) {
            return None;
        }
        let mut command = stage.command(found?);
        command.args(["-c", &format!("{import}\n{}", include_str!("python.py"))]);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.expect("Python starts");
        let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        Some(Self { child, lines })
    }

    /// Returns the value of an expression, or the name of its errno.
    #[track_caller]
    pub(crate) fn ask(&mut self, expression: &str) -> String {
        let input = self.child.stdin.as_mut().expect("a pipe");
        writeln!(input, "{expression}").expect("Python reads its input");
        match self.lines.next() {
            Some(line) => line.expect("a line"),
            None => panic!("{expression}: {}", self.child.wait().expect("a child")),
        }
    }

    /// Runs a statement that must succeed.
    #[track_caller]
    pub(crate) fn run(&mut self, statement: &str) {
        let answer = self.ask(&format!("exec({statement:?}, globals())"));
        assert_eq!(answer, "None", "{statement}");
    }
}

impl Drop for Python {
    fn drop(&mut self) {
        // `wait` closes the child's input.
        let _ = self.child.wait();
    }
}
