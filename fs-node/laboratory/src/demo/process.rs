//! A handle on a child process of `fs-node demo` (a node or the lock server): its input, its output, and the tail of
//! its standard error. Signals reach only the demo, which then stops its children.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Lines kept of a child's standard error: enough for a panic with a backtrace.
const STDERR_LINES_MAX: usize = 200;
/// How long a child may take to exit before it is killed.
const GRACE: Duration = Duration::from_secs(5);

/// A child process. Dropping it kills it.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) name: String,
    child: Child,
    input: Option<ChildStdin>,
    stderr_tail: Arc<Mutex<VecDeque<String>>>,
    stderr_reader: JoinHandle<()>,
}

impl Process {
    /// Starts this program with other arguments, in its own process group so that Ctrl-C at the terminal reaches only
    /// the demo.
    pub(crate) fn start(name: String, arguments: &[OsString]) -> io::Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let stderr = child.stderr.take().expect("the output is piped");
        let stderr_tail = Arc::new(Mutex::new(VecDeque::new()));
        let stderr_reader = tokio::spawn(collect_stderr(stderr, Arc::clone(&stderr_tail)));
        let input = child.stdin.take();
        Ok(Self {
            name,
            child,
            input,
            stderr_tail,
            stderr_reader,
        })
    }

    /// Returns the first line of the output, or `None` if the process ends without one.
    pub(crate) async fn first_line(&mut self) -> Option<String> {
        let mut lines = BufReader::new(self.child.stdout.as_mut()?).lines();
        lines.next_line().await.ok()?
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Closes the child's input and returns its exit status. Kills it and returns `None` if it takes too long.
    pub(crate) async fn stop(&mut self) -> Option<ExitStatus> {
        drop(self.input.take());
        if let Ok(Ok(status)) = timeout(GRACE, self.child.wait()).await {
            return Some(status);
        }
        // An error means that the child has exited meanwhile.
        let _ = self.child.kill().await;
        None
    }

    /// Describes the exit status and the last error output in one line.
    pub(crate) async fn describe_exit(&mut self) -> String {
        let how = match timeout(GRACE, self.child.wait()).await {
            Ok(Ok(status)) => status.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it closed its output but did not exit".into(),
        };
        // The reader runs until the process's standard error closes, but grandchildren could keep the pipe open.
        let _ = timeout(Duration::from_millis(500), &mut self.stderr_reader).await;
        let mut tail = self.stderr_tail.lock();
        match explaining_lines(tail.make_contiguous()) {
            [] => format!("{how}; it printed nothing"),
            tail => format!("{how}; it printed: {}", tail.join(" | ")),
        }
    }
}

/// Picks the lines that explain an exit: a panic's location and message without the backtrace, or else the last two.
fn explaining_lines(tail: &[String]) -> &[String] {
    let panic = tail.iter().position(|line| line.contains("panicked at"));
    let from = panic.unwrap_or_else(|| tail.len().saturating_sub(2));
    &tail[from..tail.len().min(from + 2)]
}

async fn collect_stderr(stderr: impl AsyncRead + Unpin, stderr_tail: Arc<Mutex<VecDeque<String>>>) {
    // Read bytes, so that a line with invalid UTF-8 does not end the loop.
    let mut lines = BufReader::new(stderr).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        let mut tail = stderr_tail.lock();
        if tail.len() == STDERR_LINES_MAX {
            tail.pop_front();
        }
        tail.push_back(String::from_utf8_lossy(&line).into_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_reported_without_its_backtrace() {
        let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
        let panic = lines("warning\nthread 'x' panicked at y.rs:3:4:\nno\nstack backtrace:\n 0: z");
        assert_eq!(
            explaining_lines(&panic),
            lines("thread 'x' panicked at y.rs:3:4:\nno")
        );
        assert_eq!(
            explaining_lines(&lines("one\ntwo\nthree")),
            lines("two\nthree")
        );
        assert!(explaining_lines(&[]).is_empty());
    }
}
