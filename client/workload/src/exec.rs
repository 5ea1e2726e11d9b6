//! Runs the user's own program on all nodes during a scenario, and starts it again on a node that comes back.

use std::sync::Arc;
use std::time::Duration;

use dlm_admin::nodes::{FoundNode, NodeHandle, find};
use glockwork_runs::limits::ATTEMPTS_MAX;
use glockwork_runs::{Attempt, EventKind, ExecRun, Expect};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::actor::Actor;
use crate::coordinator::Plan;
use crate::error::WorkloadError;
use crate::injector::Control;
use crate::program::Program;
use crate::shared::Shared;

/// How long programs may go on after the run's end. Covers a lease, a fence and a process start.
const GRACE: Duration = Duration::from_secs(30);
/// How long a node must keep its session after its program has failed, for the failure to be the program's own. A node
/// answers EIO shortly before it exits.
const SETTLE: Duration = Duration::from_secs(3);
/// The polling interval for a node whose program has failed.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// The timeout of a request to a server or a node.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Runs `command` until it has ended everywhere or `interrupt` completes. Also returns whether it was interrupted.
pub(crate) async fn run(
    plan: &Plan,
    command: &str,
    interrupt: impl Future<Output = ()>,
) -> Result<(ExecRun, bool), WorkloadError> {
    let control = plan.control.as_ref().expect("--exec requires --control");
    let (shared, injector) = plan.prepare().await?;
    if shared.config.expect == Expect::Deadlock {
        let text = "--exec cannot expect a deadlock; remove `verdict` from the scenario";
        return Err(WorkloadError::Usage(text.into()));
    }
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
            actor.act(scenario).await?;
        }
        // Each runner holds a receiver until it is done.
        stop.closed().await;
        Ok::<_, WorkloadError>(false)
    };
    let interrupted = tokio::select! {
        ended = whole => ended,
        () = interrupt => Ok(true),
    };
    stop.send_replace(true);
    actor.restore().await;
    let mut nodes = running.join_all().await;
    nodes.sort_by_key(|(index, _)| *index);
    let attempts = nodes.into_iter().flat_map(|(_, all)| all).collect();
    let events = std::mem::take(&mut shared.state().events);
    Ok((
        ExecRun::of(command, &shared.config, events, attempts),
        interrupted?,
    ))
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
        let variables = [
            format!("GLOCKWORK_NODE={}", self.name()),
            format!("GLOCKWORK_RUN={:016x}", self.shared.run),
            format!("GLOCKWORK_ATTEMPT={attempt}"),
            format!("GLOCKWORK_SECONDS={seconds}"),
        ];
        Program::start(&self.control, self.name(), &variables, &self.command).await
    }

    /// Waits for the deadline, or for the order to stop.
    async fn over(&self) {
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
            let mut attempt = program.finish(self.over()).await;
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
                    () = self.over() => None,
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
            if let Some(nodes) = self.nodes().await {
                if nodes.iter().all(|node| node.session != session) {
                    return false;
                }
                if Instant::now() >= settled
                    && matches!(timeout(ANSWER_MAX, handle.status()).await, Ok(Ok(_)))
                {
                    return true;
                }
            }
            sleep(LOOK_EVERY).await;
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
        let mut told = false;
        loop {
            let nodes = self.nodes().await.unwrap_or_default();
            if let Some(node) = nodes.iter().find(|node| node.name == self.name())
                && let Ok(handle) =
                    NodeHandle::new(&node.name, &node.address, self.shared.servers.tls())
            {
                self.shared.state().handles[self.index] = (handle, node.session);
                match self.start(attempt).await {
                    Ok(program) => {
                        self.record(EventKind::Back, "the program starts again");
                        return Some(program);
                    }
                    Err(why) if !told => self.record(EventKind::Note, why),
                    Err(_) => {}
                }
                told = true;
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Lists the live nodes. Returns `None` if the servers do not answer.
    async fn nodes(&self) -> Option<Vec<FoundNode>> {
        let asking = find(&self.shared.servers, &self.shared.lockspace);
        timeout(ANSWER_MAX, asking).await.ok()?.ok()
    }

    fn record(&self, kind: EventKind, text: impl Into<String>) {
        self.shared.node(self.index, kind, text);
    }
}
