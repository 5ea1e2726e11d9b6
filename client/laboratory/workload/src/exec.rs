//! `dlm workload --exec`: runs the user's own program on all filesystem nodes while faults are injected. If a node
//! fails and then recovers, the program is restarted there.
//!
//! The node itself executes nothing. The program is started by the control command (`--control`), a script that manages
//! the cluster's containers or hosts. If the user specifies a direct I/O policy, the program runs under `fs-node exec`,
//! and so becomes a second node on that host. Both nodes have the same name, so injected faults and fencing affect
//! both.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dlm_admin::inspect;
use dlm_admin::nodes::NodeHandle;
use glockwork_runs::limits::ATTEMPTS_MAX;
use glockwork_runs::{Attempt, EventKind, ExecRun, Expect};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::actor::Actor;
use crate::coordinator::{Ended, Plan};
use crate::deadlock;
use crate::error::WorkloadError;
use crate::injector::Control;
use crate::program::Program;
use crate::shared::{ANSWER_MAX, Shared};

/// How long programs may keep running after the end of the run. Allows time for a lease to expire, for fencing, and for
/// a process to start.
const GRACE: Duration = Duration::from_secs(30);
/// How long a node must keep its session after its program has failed, before the failure is blamed on the program. A
/// dying node returns EIO shortly before it exits.
const SETTLE: Duration = Duration::from_secs(3);
/// How long to wait for all programs to join the cluster before the run starts. A timeout is needed because a program
/// may never use the volume.
const JOIN_MAX: Duration = Duration::from_secs(120);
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
    let nodes = shared.state().handles.clone();
    for (node, _) in nodes {
        shared.trace(&node).await;
    }
    let (stop, stopping) = watch::channel(false);
    let mut programs = start_all(&shared, control, command, stopping).await?;
    let mut interrupt = pin!(interrupt);
    let is_cancelled = has_policy
        && tokio::select! {
            () = await_joins(&mut programs) => false,
            () = &mut interrupt => true,
        };
    shared.start_clock();
    let mut running = JoinSet::new();
    for (program, runner) in programs {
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
        () = whole, if !is_cancelled => false,
        () = deadlock::find(&shared, plan.keeps_deadlock), if has_policy && !is_cancelled => false,
        () = interrupt, if !is_cancelled => !(plan.keeps_deadlock && shared.state().deadlock.is_some()),
        () = shared.watch_failures(), if !is_cancelled => false,
        else => true,
    };
    stop.send_replace(true);
    actor.restore().await;
    let mut nodes = running.join_all().await;
    nodes.sort_by_key(|(index, _)| *index);
    let attempts = nodes.into_iter().flat_map(|(_, all)| all).collect();
    let mut run = evaluate(plan, &shared, command, attempts, &actor).await;
    run.attachments = shared.attachments().await;
    if has_policy && !interrupted && timeout(2 * GRACE, await_departure(&shared)).await.is_err() {
        run.findings
            .push("The program's sessions have not ended; dlm status says why.".into());
    }
    (run.clean, run.policy) = (run.findings.is_empty(), policy);
    Ok(Ended { run, interrupted })
}

async fn evaluate(
    plan: &Plan,
    shared: &Shared,
    command: &str,
    attempts: Vec<Attempt>,
    actor: &Actor,
) -> ExecRun {
    shared.fetch_failures().await;
    let mut run = ExecRun::of(command, &shared.config, shared.events(), attempts);
    // A deadlock ends a run early by design.
    let due = plan
        .scenario
        .as_ref()
        .filter(|_| shared.state().deadlock.is_none());
    run.findings.extend(actor.shortfalls(due));
    run.conditions = shared.conditions.clone();
    run
}

async fn start_all(
    shared: &Arc<Shared>,
    control: &Control,
    command: &str,
    stopping: watch::Receiver<bool>,
) -> Result<Vec<(Program, Runner)>, WorkloadError> {
    let mut starting = JoinSet::new();
    for index in 0..shared.config.nodes.len() {
        let runner = Runner {
            shared: Arc::clone(shared),
            index,
            control: control.clone(),
            command: command.to_owned(),
            stopping: stopping.clone(),
        };
        starting.spawn(async move { (runner.start(1).await, runner) });
    }
    let mut programs = Vec::new();
    for (started, runner) in starting.join_all().await {
        let what = format!("--exec on {}", runner.name());
        programs.push((
            started.map_err(|why| WorkloadError::Action { what, why })?,
            runner,
        ));
    }
    Ok(programs)
}

async fn await_joins(programs: &mut [(Program, Runner)]) {
    let deadline = Instant::now() + JOIN_MAX;
    for (program, runner) in programs {
        if timeout_at(deadline, program.joined()).await.is_err() {
            runner.record(
                EventKind::Note,
                "the run starts before the program has joined",
            );
        }
    }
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
            "storage faults cannot be injected into a program that runs under a policy; choose another scenario",
        )
    } else {
        Ok(())
    }
}

/// Waits until only each node's own session is left, so that the next run finds free journals and no leftover deadlock.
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

    /// Waits for the deadline, or for a request to stop.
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
                    self.shared.note_session_end(self.index, session);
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
                if self.shared.state().handles[self.index].1 != node.session {
                    self.shared.trace(&handle).await;
                }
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
