//! One start of the user's program on a node, through the control command. The node itself executes nothing.

use std::collections::VecDeque;
use std::process::Stdio;

use glockwork_runs::Attempt;
use glockwork_runs::limits::OUTPUT_BYTES_MAX;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Lines, Take};
use tokio::process::{Child, ChildStderr};
use tokio::time::timeout;

use crate::injector::{CONTROL_MAX, Control};

/// The shell script around the program. A container engine passes on no signals, so the script kills its process
/// group when its input closes, and after the program. It reports the start and the exit status itself, because the
/// control command's status does not tell a failed program from a failed engine.
const SUPERVISOR: &str = r#"exec 3<&0 </dev/null
(read -r _ <&3; kill -s KILL 0) >/dev/null 2>&1 &
echo glockwork-started >&2
sh -c "$1" 2>&1 3<&-
echo "glockwork-status $?" >&2
kill $!; wait; kill -s KILL 0"#;

/// The most that is read of the control command's own messages.
const MESSAGES_BYTES_MAX: u64 = 64 << 10;

/// A running program. Dropping it kills the program.
pub(crate) struct Program {
    child: Child,
    messages: Lines<BufReader<Take<ChildStderr>>>,
}

impl Program {
    /// Starts a shell command with `variables`, each as `NAME=value`. Fails with the control command's last message.
    pub(crate) async fn start(
        control: &Control,
        node: &str,
        variables: &[String],
        text: &str,
    ) -> Result<Self, String> {
        let mut command = control.command("exec", node);
        command
            .arg("env")
            .args(variables)
            .args(["sh", "-c", SUPERVISOR, "sh", text]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        // If the node is on this machine, the script must not kill the coordinator's group.
        let spawned = command.process_group(0).spawn();
        let mut child =
            spawned.map_err(|error| format!("the control command cannot be run: {error}"))?;
        let messages = child.stderr.take().expect("it is piped");
        let mut messages = BufReader::new(messages.take(MESSAGES_BYTES_MAX)).lines();
        let mut last =
            "the control command did not start it; see docs/workloads.md for its verb exec"
                .to_owned();
        while let Ok(Ok(Some(line))) = timeout(CONTROL_MAX, messages.next_line()).await {
            if line == "glockwork-started" {
                return Ok(Self { child, messages });
            }
            last = line;
        }
        Err(last)
    }

    /// Collects the output and the exit status. Kills the program if `stop` completes first.
    pub(crate) async fn finish(mut self, stop: impl Future<Output = ()>) -> Attempt {
        let mut attempt = Attempt::default();
        let mut output = self.child.stdout.take().expect("it is piped");
        let mut tail = VecDeque::new();
        let read = async {
            let mut piece = [0; 4096];
            while let Ok(bytes @ 1..) = output.read(&mut piece).await {
                tail.extend(&piece[..bytes]);
                let excess = tail.len().saturating_sub(OUTPUT_BYTES_MAX);
                tail.drain(..excess);
                attempt.output_dropped_bytes += excess as u64;
            }
        };
        let wait = async {
            while let Ok(Some(line)) = self.messages.next_line().await {
                if let Some(status) = line.strip_prefix("glockwork-status ") {
                    attempt.status = status.parse().ok();
                }
            }
        };
        let stopped = tokio::select! {
            _ = async { tokio::join!(read, wait) } => false,
            () = stop => true,
        };
        attempt.stopped = stopped && attempt.status.is_none();
        attempt.output = String::from_utf8_lossy(tail.make_contiguous()).into_owned();
        attempt
    }
}
