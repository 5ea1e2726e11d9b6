//! Runs a shell command on a node through the control command, and collects its output and its exit status.

use std::collections::VecDeque;
use std::process::Stdio;

use glockwork_runs::Attempt;
use glockwork_runs::limits::OUTPUT_BYTES_MAX;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines, Take};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout};
use tokio::time::timeout;

use crate::injector::{CONTROL_MAX, Control};

/// The shell script that wraps the user's program.
///
/// A container engine does not forward signals, so the script kills its process group when its standard input closes,
/// and also after the program exits. The script reports the program's start and exit status itself, because the control
/// command's exit status does not distinguish a failed program from a failed container engine.
///
/// If the program runs under a policy, it is a node. It is then given time to leave the cluster before it is killed,
/// because its host would otherwise be fenced. On its first attempt, such a program also waits for a line of input when
/// it first uses the volume.
const SUPERVISOR: &str = r#"exec 3<&0 </dev/null
(trap '' TERM; while read -r _ <&3; do kill -s CONT 0; done
    [ -z "$GLOCKWORK_POLICY" ] || { kill 0; sleep 20; }; kill -s KILL 0) >/dev/null 2>&1 &
echo glockwork-started >&2
set -- sh -c "$1"
if [ -n "$GLOCKWORK_POLICY" ]; then
    gate=--await-start
    [ "$GLOCKWORK_ATTEMPT" = 1 ] || { gate=; echo fs-node: ready to start; }
    set -- fs-node exec $gate --policy "$GLOCKWORK_POLICY" --name "$GLOCKWORK_NODE" "$GLOCKWORK_VOLUME" -- "$@"
fi
"$@" 2>&1 3<&-
echo "glockwork-status $?" >&2
kill -s KILL $!; wait; kill -s KILL 0"#;

/// What `fs-node exec --await-start` prints once its node has joined.
const JOINED: &[u8] = b"fs-node: ready to start";

/// The maximum number of bytes read from the control command's standard error.
const MESSAGES_BYTES_MAX: u64 = 64 << 10;

/// A running program. Dropping it kills the program.
pub(crate) struct Program {
    _child: Child,
    input: ChildStdin,
    output: Output,
    messages: Lines<BufReader<Take<ChildStderr>>>,
}

/// The last part of a program's output.
struct Output {
    pipe: ChildStdout,
    tail: VecDeque<u8>,
    dropped_bytes: u64,
    has_joined: bool,
}

impl Output {
    async fn joined(&mut self) {
        while !self.has_joined && self.read().await {}
    }

    /// Reads more output. Returns false at EOF.
    async fn read(&mut self) -> bool {
        let mut piece = [0; 4096];
        let bytes = self.pipe.read(&mut piece).await.unwrap_or(0);
        let from = self.tail.len().saturating_sub(JOINED.len());
        self.tail.extend(&piece[..bytes]);
        self.has_joined = self.has_joined
            || self.tail.make_contiguous()[from..]
                .windows(JOINED.len())
                .any(|it| it == JOINED);
        let excess = self.tail.len().saturating_sub(OUTPUT_BYTES_MAX);
        self.tail.drain(..excess);
        self.dropped_bytes += excess as u64;
        bytes > 0
    }
}

impl Program {
    /// Starts a shell command with `variables`, each as `NAME=value`. Fails with the control command's last message.
    pub(crate) async fn start(
        control: &Control,
        node: &str,
        variables: &[String],
        text: &str,
    ) -> Result<Self, String> {
        let mut command = control.command("exec", node)?;
        command
            .arg("env")
            .args(variables)
            .args(["sh", "-c", SUPERVISOR, "sh", text]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        // If the node is on this host, the script must not kill the coordinator's group.
        let spawned = command.process_group(0).spawn();
        let mut child =
            spawned.map_err(|error| format!("the control command cannot be run: {error}"))?;
        let messages = child.stderr.take().expect("stderr is piped");
        let mut messages = BufReader::new(messages.take(MESSAGES_BYTES_MAX)).lines();
        let mut last =
            "the control command did not start it; see docs/workloads.md for its action exec"
                .to_owned();
        while let Ok(Ok(Some(line))) = timeout(CONTROL_MAX, messages.next_line()).await {
            if line == "glockwork-started" {
                let input = child.stdin.take().expect("stdin is piped");
                let output = Output {
                    pipe: child.stdout.take().expect("stdout is piped"),
                    tail: VecDeque::new(),
                    dropped_bytes: 0,
                    has_joined: false,
                };
                return Ok(Self {
                    _child: child,
                    input,
                    output,
                    messages,
                });
            }
            last = line;
        }
        Err(last)
    }

    /// Waits until the program has joined the cluster as a node, or has exited.
    pub(crate) async fn joined(&mut self) {
        self.output.joined().await;
    }

    /// Lets the program continue, and collects its output and exit status. Kills the program if `stop` completes first.
    pub(crate) async fn finish(mut self, stop: impl Future<Output = ()>) -> Attempt {
        let mut attempt = Attempt::default();
        let read = async {
            self.output.joined().await;
            // Ignore errors: a program that has already exited accepts no input.
            let _ = self.input.write_all(b"\n").await;
            while self.output.read().await {}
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
        attempt.output = String::from_utf8_lossy(self.output.tail.make_contiguous()).into_owned();
        attempt.output_dropped_bytes = self.output.dropped_bytes;
        attempt
    }
}
