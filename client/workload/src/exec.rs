//! `dlm workload --exec`: runs the user's own program on all filesystem nodes while faults are injected, and starts it
//! again on a node that comes back.
//!
//! The control command (`--control`, a script that manages the cluster's containers or machines) starts the program.
//! The node itself executes nothing. If the user names a policy, `fs-node exec` makes the program a second node there,
//! under the same name, so that the node's faults and its fence reach it too.

use std::collections::VecDeque;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use dlm_admin::inspect;
use dlm_admin::nodes::NodeHandle;
use glockwork_runs::limits::{ATTEMPTS_MAX, OUTPUT_BYTES_MAX};
use glockwork_runs::{Attempt, EventKind, ExecRun, Expect};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Lines, Take};
use tokio::process::{Child, ChildStderr};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::actor::Actor;
use crate::coordinator::{Ended, Plan};
use crate::deadlock;
use crate::error::WorkloadError;
use crate::injector::{CONTROL_MAX, Control};
use crate::shared::{ANSWER_MAX, Shared};

/// How long programs may go on after the run's end. Covers a lease, a fence and a process start.
const GRACE: Duration = Duration::from_secs(30);
/// How long a node must keep its session after its program has failed, before the failure is blamed on the program. A
/// dying node answers EIO shortly before it exits.
const SETTLE: Duration = Duration::from_secs(3);
/// The polling interval for a node whose program has failed.
const POLL_EVERY: Duration = Duration::from_millis(300);

/// Runs `command` until it has ended everywhere or `interrupt` completes.
pub(crate) async fn run(
    plan: &Plan,
    command: &str,
    interrupt: impl Future<Output = ()>,
) -> Result<Ended<ExecRun>, WorkloadError> {
    let control = plan.control.as_ref().expect("--exec requires --control");
    let has_policy = !plan.policies.is_empty();
    check(plan, has_policy).map_err(|text| WorkloadError::Usage(text.into()))?;
    let (shared, injector) = plan.prepare(has_policy).await?;
    let policy = has_policy.then(|| shared.policy_name());
    policy
        .iter()
        .for_each(|name| plan.display.print(&format!("under {name}:")));
    let shared = Arc::new(shared);
    let (stop, stopping) = watch::channel(false);
    let mut starting = JoinSet::new();
    for index in 0..shared.config.nodes.len() {
        let runner = Runner {
            shared: Arc::clone(&shared),
            index,
            control: control.clone(),
            command: command.to_owned(),
            stopping: stopping.clone(),
        };
        starting.spawn(async move { (runner.start(1).await, runner) });
    }
    drop(stopping);
    let mut running = JoinSet::new();
    for (started, runner) in starting.join_all().await {
        let what = format!("--exec on {}", runner.name());
        let program = started.map_err(|why| WorkloadError::Action { what, why })?;
        running.spawn(async move { (runner.index, runner.follow(program).await) });
    }
    let mut actor = Actor::new(Arc::clone(&shared), injector);
    let whole = async {
        if let Some(scenario) = &plan.scenario {
            actor.run(scenario).await;
        }
        // Each runner holds a receiver until it is done.
        stop.closed().await;
    };
    let interrupted = tokio::select! {
        () = whole => false,
        () = deadlock::find(&shared, plan.keeps_deadlock), if has_policy => false,
        () = interrupt => !(plan.keeps_deadlock && shared.state().deadlock.is_some()),
    };
    stop.send_replace(true);
    actor.restore().await;
    let mut nodes = running.join_all().await;
    nodes.sort_by_key(|(index, _)| *index);
    let attempts = nodes.into_iter().flat_map(|(_, all)| all).collect();
    let events = std::mem::take(&mut shared.state().events);
    let mut run = ExecRun::of(command, &shared.config, events, attempts);
    let picture = shared.state().picture.take();
    // A deadlock ends a run early by design.
    let due = plan.scenario.as_ref().filter(|_| picture.is_none());
    run.findings.extend(actor.shortfalls(due));
    if has_policy && !interrupted && timeout(2 * GRACE, await_departure(&shared)).await.is_err() {
        run.findings
            .push("The program's sessions have not ended; dlm status says why.".into());
    }
    (run.clean, run.policy) = (run.findings.is_empty(), policy);
    Ok(Ended {
        run,
        interrupted,
        picture,
    })
}

fn check(plan: &Plan, has_policy: bool) -> Result<(), &'static str> {
    let scenario = plan.scenario.as_ref();
    let is_of_store = |kind| {
        matches!(
            kind,
            EventKind::StallStore | EventKind::SlowStore | EventKind::FailStore
        )
    };
    if !has_policy
        && (plan.keeps_deadlock || scenario.is_some_and(|it| it.expect == Expect::Deadlock))
    {
        Err("--exec cannot expect a deadlock in a mount; add --policy block")
    } else if has_policy
        && scenario.is_some_and(|it| it.actions.iter().any(|it| is_of_store(it.verb.event())))
    {
        Err(
            "a node's storage faults do not reach a program under a policy; choose another scenario",
        )
    } else {
        Ok(())
    }
}

/// Waits until each node has at most its own session, so that the next run finds free journals and no old deadlock.
async fn await_departure(shared: &Shared) {
    let is_calm = |cluster: inspect::ClusterStatus| {
        let sessions = |name: &String| {
            cluster
                .sessions
                .iter()
                .filter(|it| it.name == *name)
                .count()
        };
        shared.config.nodes.iter().all(|name| sessions(name) <= 1)
    };
    while !inspect::cluster(&shared.servers).await.is_ok_and(is_calm) {
        sleep(POLL_EVERY).await;
    }
}

/// Runs the program on one node.
struct Runner {
    shared: Arc<Shared>,
    index: usize,
    control: Control,
    command: String,
    stopping: watch::Receiver<bool>,
}

impl Runner {
    fn name(&self) -> &str {
        &self.shared.config.nodes[self.index]
    }

    async fn start(&self, attempt: usize) -> Result<Program, String> {
        // Even if the time is up, the program runs briefly to prove that the node has recovered.
        let seconds = self.shared.left_us().div_ceil(1_000_000).max(1);
        let policy = self
            .shared
            .policies
            .get(self.index)
            .map_or("", |it| it.name());
        let variables = [
            format!("GLOCKWORK_POLICY={policy}"),
            format!("GLOCKWORK_NODE={}", self.name()),
            format!("GLOCKWORK_RUN={:016x}", self.shared.run),
            format!("GLOCKWORK_ATTEMPT={attempt}"),
            format!("GLOCKWORK_SECONDS={seconds}"),
        ];
        Program::start(&self.control, self.name(), &variables, &self.command).await
    }

    /// Waits for the deadline, or for the order to stop.
    async fn deadline_or_stop(&self) {
        let length = Duration::from_secs(self.shared.config.seconds);
        let mut stopping = self.stopping.clone();
        tokio::select! {
            () = sleep_until(self.shared.at(length + GRACE)) => {}
            _ = stopping.wait_for(|&stop| stop) => {}
        }
    }

    async fn follow(&self, first: Program) -> Vec<Attempt> {
        let (mut attempts, mut next) = (Vec::new(), Some(first));
        while let Some(program) = next.take() {
            let from_us = self.shared.now_us();
            let mut attempt = program.finish(self.deadline_or_stop()).await;
            attempt.node = self.name().to_owned();
            (attempt.from_us, attempt.to_us) = (from_us, self.shared.now_us());
            self.record(EventKind::Note, format!("the program {}", attempt.ending()));
            if attempt.status != Some(0) && !attempt.stopped {
                let again = async {
                    if self.keeps_session().await {
                        return None;
                    }
                    attempt.session_lost = true;
                    self.record(EventKind::LostSession, "its session is over");
                    self.restart(attempts.len() + 2).await
                };
                next = tokio::select! {
                    program = again => program,
                    () = self.deadline_or_stop() => None,
                };
            }
            attempts.push(attempt);
        }
        attempts
    }

    /// Waits until the node has proved to be alive, or the servers no longer list its session.
    async fn keeps_session(&self) -> bool {
        let settled = Instant::now() + SETTLE;
        let (handle, session) = self.shared.state().handles[self.index].clone();
        loop {
            if let Some(nodes) = self.shared.live_nodes().await {
                if nodes.iter().all(|node| node.session != session) {
                    return false;
                }
                if Instant::now() >= settled
                    && matches!(timeout(ANSWER_MAX, handle.status()).await, Ok(Ok(_)))
                {
                    return true;
                }
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Waits for the node's next session, and starts the program there. Returns `None` after too many attempts.
    async fn restart(&self, attempt: usize) -> Option<Program> {
        if attempt > ATTEMPTS_MAX {
            self.record(
                EventKind::Note,
                format!("the limit of {ATTEMPTS_MAX} attempts is reached"),
            );
            return None;
        }
        let mut reported_failure = false;
        loop {
            if let Some(node) = self.shared.live_node(self.name()).await
                && let Ok(handle) =
                    NodeHandle::new(&node.name, &node.address, self.shared.servers.tls())
            {
                self.shared.state().handles[self.index] = (handle, node.session);
                match self.start(attempt).await {
                    Ok(program) => {
                        self.record(EventKind::Back, "the program starts again");
                        return Some(program);
                    }
                    Err(why) if !reported_failure => self.record(EventKind::Note, why),
                    Err(_) => {}
                }
                reported_failure = true;
            }
            sleep(POLL_EVERY).await;
        }
    }

    fn record(&self, kind: EventKind, text: impl Into<String>) {
        self.shared.node_event(self.index, kind, text);
    }
}

/// The shell script around the program. A container engine passes on no signals, so the script kills its process
/// group when its input closes, and after the program. It reports the start and the exit status itself, because the
/// control command's status does not tell a failed program from a failed engine.
/// Under a policy, the program first gets time to leave the cluster, or its machine would be fenced.
const SUPERVISOR: &str = r#"exec 3<&0 </dev/null
(trap '' TERM; read -r _ <&3; [ -z "$GLOCKWORK_POLICY" ] || { kill 0; sleep 20; }; kill -s KILL 0) >/dev/null 2>&1 &
echo glockwork-started >&2
set -- sh -c "$1"
[ -z "$GLOCKWORK_POLICY" ] ||
    set -- fs-node exec --policy "$GLOCKWORK_POLICY" --name "$GLOCKWORK_NODE" "$GLOCKWORK_VOLUME" -- "$@"
"$@" 2>&1 3<&-
echo "glockwork-status $?" >&2
kill -s KILL $!; wait; kill -s KILL 0"#;

/// The maximum number of bytes read from the control command's standard error.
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
        let messages = child.stderr.take().expect("stderr is piped");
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
        let mut output = self.child.stdout.take().expect("stdout is piped");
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
