//! Coordinates one run of `dlm workload`: finds the filesystem nodes, starts the I/O load on them, injects the
//! scenario's faults, has the written data read back, and builds the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dlm_admin::graph::GraphSnapshot;
use dlm_admin::nodes::{FoundNode, NodeCallError, NodeHandle, Policy, WorkloadPhase, find};
use dlm_admin::{fault_injection, inspect};
use dlm_locks::Servers;
use dlm_locks::internal;
use glockwork_runs::{
    Conditions, Config, Event, EventKind, Finding, FindingKind, Run, Scenario, Settings,
};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::actor::Actor;
use crate::deadlock;
use crate::display::Display;
use crate::error::WorkloadError;
use crate::follow::follow;
use crate::injector::{Control, Injector};
use crate::link_delay::LinkDelay;
use crate::policies::{self, Choice};
use crate::shared::Shared;
use crate::trace::Tracer;

/// How long tasks may take to stop.
const END_MAX: Duration = Duration::from_secs(10);
/// The polling interval while tasks stop.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// The refresh interval of the progress line.
const TICK: Duration = Duration::from_millis(250);
/// A drawn seed is below this, so that it is easy to type.
const DRAWN_SEEDS: u64 = 1_000_000_000;
/// The maximum number of nodes that fit on the progress line.
const NODES_SHOWN_MAX: usize = 6;

/// A workload and the cluster to run it on.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) servers: Servers,
    pub(crate) lockspace: String,
    /// The names of the participating nodes, or their number. Empty means all.
    pub(crate) nodes: Vec<String>,
    pub(crate) settings: Settings,
    pub(crate) policies: Vec<Choice>,
    pub(crate) keeps_deadlock: bool,
    pub(crate) scenario: Option<Scenario>,
    pub(crate) control: Option<Control>,
    /// The limit on the glock events in each run's trace. `None` if the runs have no trace.
    pub(crate) trace_events_max: Option<u64>,
    pub(crate) display: Display,
}

/// The result of a run.
pub(crate) struct Ended<R> {
    pub(crate) run: R,
    /// Whether a signal interrupted the run, so that the result is partial.
    pub(crate) interrupted: bool,
}

impl Plan {
    /// Runs the workload until it ends or `interrupt` completes.
    pub(crate) async fn run(
        &self,
        interrupt: impl Future<Output = ()>,
    ) -> Result<Ended<(Run, Option<GraphSnapshot>)>, WorkloadError> {
        let (shared, injector) = self.prepare(true).await?;
        let shared = Arc::new(shared);
        self.start(&shared).await?;
        let mut actor = Actor::new(Arc::clone(&shared), injector);
        let supervising = self.supervise(&shared, &mut actor, interrupt);
        let (ended, conditions) = tokio::join!(supervising, conditions_in_force(&shared));
        actor.restore().await;
        delay(&shared).heal(&shared.each_server).await;
        if !matches!(ended, Ok(false)) {
            wait_until_idle(&shared).await;
        }
        shared.display.clear();
        let attachments = shared.attachments().await;
        // With `--keep-deadlock`, Ctrl-C is the normal way to end a deadlocked run.
        let interrupted = ended? && !(self.keeps_deadlock && attachments.deadlock_svg.is_some());
        if interrupted || !verify(&shared).await {
            // Errors that the nodes have found remain valid, but a count of zero errors proves nothing, so discard it.
            shared.state().checked.take_if(|found| found.count == 0);
        }
        shared.fetch_failures().await;
        let mut run = Run::of(shared.observations());
        // A deadlock ends a run early by design, and the report says so.
        let due = self.scenario.as_ref().filter(|_| run.deadlock.is_none());
        for text in actor.shortfalls(due) {
            let (kind, node) = (FindingKind::NotChecked, None);
            run.verdict.faults.push(Finding { kind, node, text });
            run.verdict.clean = false;
        }
        (run.conditions, run.attachments) = (conditions, attachments);
        let run = (run, shared.state().graph.take());
        Ok(Ended { run, interrupted })
    }

    /// Replaces a scenario of random faults with the ordinary scenario that its seed gives for this cluster. Draws a
    /// seed if none is set, and prints it.
    pub(crate) async fn draw_faults(&mut self) -> Result<(), WorkloadError> {
        let Some(scenario) = self.scenario.as_ref().filter(|it| it.is_random()) else {
            return Ok(());
        };
        let nodes = Vec::from_iter(self.find().await?.into_iter().map(|node| node.name));
        let cluster = inspect::cluster(&self.servers).await?;
        let servers = Vec::from_iter(cluster.servers.iter().map(|server| server.server));
        let seed = match self.settings.seed.or(scenario.settings.seed) {
            Some(seed) => seed,
            None => internal::draw().map_err(WorkloadError::Output)?.seed % DRAWN_SEEDS,
        };
        let seconds = self.config(nodes.clone(), servers.len())?.seconds;
        let drawn = scenario.draw(seed, seconds, (&nodes, &servers), self.control.is_some())?;
        self.display.print(&format!(
            "random faults from the seed {seed}; --seed {seed} repeats them"
        ));
        self.scenario = Some(drawn);
        Ok(())
    }

    /// Asks the servers and the nodes for the settings that affect a run's results.
    async fn conditions(
        &self,
        cluster: &inspect::ClusterStatus,
        nodes: &[(NodeHandle, u64)],
    ) -> Conditions {
        let mut conditions = Conditions::default();
        let has_fence = inspect::has_fence_command(&self.servers).await;
        for (node, _) in nodes {
            let mut settings = node
                .status()
                .await
                .map(|it| it.settings)
                .unwrap_or_default();
            // A node knows only whether it insists on a fence. Servers that have a fence use it for every node.
            if matches!(has_fence, Ok(true)) {
                settings.insert("fenced".into(), "yes".into());
            }
            conditions.nodes.insert(node.name().into(), settings);
        }
        let faults = fault_injection::list(&self.servers)
            .await
            .unwrap_or_default();
        let faults = faults.iter().map(|it| match it.delay_us {
            Some(us) => format!(
                "{} -> {} delayed by {:?}",
                it.from,
                it.to,
                Duration::from_micros(us)
            ),
            None => format!("{} -> {} {}", it.from, it.to, it.fault),
        });
        let faults = Some(Vec::from_iter(faults).join(" and ")).filter(|it| !it.is_empty());
        conditions.cluster.extend([
            (
                "lease-ms".into(),
                (cluster.session_lease_us / 1000).to_string(),
            ),
            (
                "link-faults".into(),
                faults.unwrap_or_else(|| "none".into()),
            ),
        ]);
        conditions
    }

    /// Finds the nodes and checks the scenario against the cluster. A user's program that runs in a mount has no direct
    /// I/O policy.
    pub(crate) async fn prepare(
        &self,
        has_policy: bool,
    ) -> Result<(Shared, Injector), WorkloadError> {
        let found = self.find().await?;
        let names: Vec<String> = found.iter().map(|node| node.name.clone()).collect();
        let cluster = inspect::cluster(&self.servers).await?;
        let numbers: Vec<u64> = cluster.servers.iter().map(|server| server.server).collect();
        let mut handles = Vec::new();
        for node in &found {
            let handle = NodeHandle::new(&node.name, &node.address, self.servers.tls())?;
            handles.push((handle, node.session));
        }
        let mut config = self.config(names, numbers.len())?;
        let policies = match has_policy {
            true => self.choose_policies(&config.nodes, &handles).await?,
            false => Vec::new(),
        };
        // The policy `block` sorts first, and a single node with that policy is enough to cause a deadlock.
        config.policy = policies.iter().copied().min().unwrap_or(config.policy);
        let injector = Injector {
            control: self.control.clone(),
            servers: self.endpoints(&cluster)?,
            gated: BTreeSet::new(),
        };
        if let Some(scenario) = &self.scenario {
            scenario.check_length(config.seconds)?;
            scenario.check_names(&config.nodes, &numbers)?;
            for action in &scenario.actions {
                let (verb, target) = (action.verb, &action.target);
                injector
                    .check(verb)
                    .map_err(|why| WorkloadError::Usage(format!("{verb} {target}: {why}")))?;
            }
        }
        let drawn = internal::draw().map_err(WorkloadError::Output)?;
        // Zero is not a valid run ID.
        let run = drawn.seed | 1;
        let (servers, lockspace) = (self.servers.clone(), self.lockspace.clone());
        let display = self.display.clone();
        let conditions = self.conditions(&cluster, &handles).await;
        let mut shared = Shared::new(servers, lockspace, config, policies, run, handles, display);
        shared.each_server = injector.servers.clone();
        (shared.conditions, shared.tracer) = (conditions, self.trace_events_max.map(Tracer::new));
        Ok((shared, injector))
    }

    /// Returns each node's policy. The command line takes precedence, then the scenario, then the node's own setting.
    async fn choose_policies(
        &self,
        names: &[String],
        handles: &[(NodeHandle, u64)],
    ) -> Result<Vec<Policy>, WorkloadError> {
        let of_scenario = self.scenario.as_ref().and_then(|it| it.settings.policy);
        let mut all = Vec::new();
        for (chosen, (handle, _)) in policies::assign(&self.policies, names)?
            .into_iter()
            .zip(handles)
        {
            all.push(match chosen.or(of_scenario) {
                Some(policy) => policy,
                None => handle.status().await?.policy,
            });
        }
        Ok(all)
    }

    async fn find(&self) -> Result<Vec<FoundNode>, WorkloadError> {
        let all = find(&self.servers, &self.lockspace).await?;
        if all.is_empty() {
            let lockspace = self.lockspace.clone();
            return Err(WorkloadError::NoNodes { lockspace });
        }
        if self.nodes.is_empty() {
            return Ok(all);
        }
        if let [only] = &self.nodes[..]
            && all.iter().all(|node| node.name != *only)
            && let Ok(count) = only.parse()
        {
            return first_nodes(all, count);
        }
        let one = |name: &String| {
            let found = all.iter().find(|node| node.name == *name).cloned();
            found.ok_or_else(|| {
                let there: Vec<&str> = all.iter().map(|node| &node.name[..]).collect();
                let (name, there) = (name.clone(), there.join(", "));
                WorkloadError::NoNode { name, there }
            })
        };
        self.nodes.iter().map(one).collect()
    }

    fn config(&self, names: Vec<String>, servers: usize) -> Result<Config, WorkloadError> {
        let mut settings = self.settings.clone();
        if let Some(scenario) = &self.scenario {
            settings = settings.or(&scenario.settings);
        }
        let began = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let began = began.map_or(0, |since| since.as_secs());
        let version = env!("CARGO_PKG_VERSION");
        let mut config = Config::new(&settings, names, servers, version, began)?;
        if let Some(scenario) = &self.scenario {
            config.scenario = Some(scenario.name.clone());
            config.expect = scenario.expect;
            config.bounds = scenario.bounds;
        }
        Ok(config)
    }

    fn endpoints(
        &self,
        cluster: &inspect::ClusterStatus,
    ) -> Result<BTreeMap<u64, Servers>, WorkloadError> {
        let mut all = BTreeMap::new();
        for server in &cluster.servers {
            let at = server.endpoint.as_ref().unwrap_or(&server.peer_endpoint);
            let parsed =
                Servers::parse(at).map_err(|error| WorkloadError::Usage(error.to_string()))?;
            let one = internal::only(&self.servers, &parsed.endpoints()[0]);
            all.insert(server.server, one);
        }
        Ok(all)
    }

    /// Has all nodes write their parts of the files, then starts them.
    async fn start(&self, shared: &Shared) -> Result<(), WorkloadError> {
        let config = &shared.config;
        let (policy, group) = (shared.policy_name(), config.group);
        shared
            .display
            .set_progress(&format!("{group} {policy}: preparing"));
        let handles = shared.state().handles.clone();
        let mut preparing = JoinSet::new();
        for (index, (handle, _)) in handles.iter().enumerate() {
            let handle = handle.clone();
            let workload = shared.workload(index, config.length_us());
            preparing.spawn(async move { handle.prepare(&workload).await });
        }
        let mut failed = None;
        while let Some(prepared) = preparing.join_next().await {
            match prepared.expect("the task does not panic") {
                Ok(found) => shared.state().checked.get_or_insert_default().merge(&found),
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        let started = match failed {
            Some(error) => Err(error.into()),
            None => start_tasks(shared, &handles).await,
        };
        if started.is_err() {
            deadlock::stop(shared).await;
        }
        started
    }

    /// Collects the nodes' progress reports and performs the scenario. Returns whether the run was interrupted.
    async fn supervise(
        &self,
        shared: &Arc<Shared>,
        actor: &mut Actor,
        interrupt: impl Future<Output = ()>,
    ) -> Result<bool, WorkloadError> {
        let mut followers = JoinSet::new();
        for index in 0..shared.config.nodes.len() {
            followers.spawn(follow(Arc::clone(shared), index));
        }
        let mut helpers = JoinSet::new();
        helpers.spawn(deadlock::watch(Arc::clone(shared), self.keeps_deadlock));
        helpers.spawn(show_progress(Arc::clone(shared)));
        let watching = Arc::clone(shared);
        helpers.spawn(async move { watching.watch_failures().await });
        let acts = async {
            if let Some(scenario) = &self.scenario {
                actor.run(scenario).await;
            }
            std::future::pending().await
        };
        let ended = tokio::select! {
            ended = wait_for_tasks(&mut followers) => ended.map(|()| false),
            Err(error) = wait_for_tasks(&mut helpers) => Err(error),
            () = interrupt => Ok(true),
            never = acts => never,
        };
        if !matches!(ended, Ok(false)) {
            deadlock::stop(shared).await;
            // A node that takes longer contributes no result.
            let _ = timeout(END_MAX, wait_for_tasks(&mut followers)).await;
        }
        ended
    }
}

/// Picks `count` nodes, such that node2 comes before node10.
fn first_nodes(mut all: Vec<FoundNode>, count: usize) -> Result<Vec<FoundNode>, WorkloadError> {
    if !(1..=all.len()).contains(&count) {
        let there = all.len();
        let why = format!(
            "--nodes is {count}, and the volume has {there}; give 1 to {there}, or start more nodes"
        );
        return Err(WorkloadError::Usage(why));
    }
    all.sort_by_key(|node| (node.name.len(), node.name.clone()));
    all.truncate(count);
    Ok(all)
}

fn delay(shared: &Shared) -> LinkDelay {
    let us = shared.config.delay_us.unwrap_or(0);
    LinkDelay { us }
}

/// Sets the link delay, and lets the prepared tasks of all nodes begin together.
async fn start_tasks(shared: &Shared, nodes: &[(NodeHandle, u64)]) -> Result<(), WorkloadError> {
    for (node, _) in nodes {
        shared.trace(node).await;
    }
    if shared.config.delay_us.is_some() {
        let lasts = Duration::from_secs(shared.config.seconds) + END_MAX;
        delay(shared)
            .inject(&shared.each_server, Some(lasts))
            .await?;
    }
    shared.start_clock();
    let mut starting = JoinSet::new();
    for (node, _) in nodes {
        let (node, run) = (node.clone(), shared.run);
        starting.spawn(async move { node.start(run, None).await });
    }
    let failed = starting.join_all().await.into_iter().find_map(Result::err);
    let Some(error) = failed else { return Ok(()) };
    delay(shared).heal(&shared.each_server).await;
    Err(error.into())
}

/// Returns the conditions of a run that has just started, with the changes that the run itself has made. It asks the
/// nodes for their hold rule again, because a node of an older version ignores the request for another rule.
async fn conditions_in_force(shared: &Shared) -> Conditions {
    let mut conditions = shared.conditions.clone();
    if let Some(us) = shared.config.delay_us {
        (conditions.cluster).insert("link-delay".into(), LinkDelay { us }.to_string());
    }
    let nodes = shared.state().handles.clone();
    for (node, _) in nodes.iter().filter(|_| shared.config.hold_rule.is_some()) {
        let status = node.status().await.ok();
        let rule = status.and_then(|mut it| it.settings.remove_entry("hold-rule"));
        let settings = conditions.nodes.entry(node.name().into()).or_default();
        settings.remove("hold-rule");
        settings.extend(rule);
    }
    conditions
}

/// Waits for all the tasks. Fails as soon as a task has panicked, because a run that was not monitored has no valid
/// result.
async fn wait_for_tasks(tasks: &mut JoinSet<()>) -> Result<(), WorkloadError> {
    while let Some(ended) = tasks.join_next().await {
        ended.map_err(|error| WorkloadError::Action {
            what: "watching the run".to_owned(),
            why: error.to_string(),
        })?;
    }
    Ok(())
}

/// Waits until no node is working on this run, so that the nodes are free for the next run. Tasks that are blocked by
/// an injected fault end only after the fault is undone.
async fn wait_until_idle(shared: &Shared) {
    let run = shared.run;
    let mut ending = JoinSet::new();
    for (handle, _) in shared.state().handles.clone() {
        ending.spawn(async move {
            // A node that does not respond has died, and so have its tasks.
            while let Ok(status) = handle.status().await
                && (status.phase, status.run) == (WorkloadPhase::Running, run)
            {
                sleep(POLL_EVERY).await;
            }
        });
    }
    // A node that takes longer refuses the next run as busy.
    let _ = timeout(END_MAX, wait_for_tasks(&mut ending)).await;
}

/// Has each node read back the data that another node wrote. Returns true if writes were reported and all of them were
/// read back.
async fn verify(shared: &Arc<Shared>) -> bool {
    shared.display.set_progress("verifying the written data");
    let (handles, ledgers) = {
        let mut state = shared.state();
        (state.handles.clone(), std::mem::take(&mut state.ledgers))
    };
    let mut is_whole = !ledgers.is_empty();
    let mut reading = JoinSet::new();
    for (writer, written) in ledgers {
        let handles = handles.clone();
        let run = shared.run;
        reading.spawn(async move {
            // Use the next node that responds, and the writer itself as a last resort.
            let mut failed = None;
            for step in 1..=handles.len() {
                let (reader, _) = &handles[(writer + step) % handles.len()];
                match reader.verify(run, written.clone()).await {
                    Ok(found) => {
                        return Ok((found, (step > 1 && step == handles.len()).then_some(writer)));
                    }
                    Err(error) => failed = failed.or(Some(error)),
                }
            }
            Err::<_, Option<NodeCallError>>(failed)
        });
    }
    while let Some(read) = reading.join_next().await {
        match read.expect("the task does not panic") {
            Ok((found, own)) => {
                shared.state().checked.get_or_insert_default().merge(&found);
                if let Some(writer) = own {
                    shared.node_event(writer, EventKind::Note, Event::READ_OWN_WRITES);
                }
            }
            Err(error) => {
                let why = error.map_or_else(
                    || "no node is available".to_owned(),
                    |error| error.to_string(),
                );
                shared
                    .display
                    .print(&format!("cannot read back the written data: {why}"));
                is_whole = false;
            }
        }
    }
    shared.display.clear();
    is_whole
}

/// Refreshes the progress line until the future is dropped.
async fn show_progress(shared: Arc<Shared>) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let line = progress_line(&shared);
        shared.display.set_progress(&line);
    }
}

fn progress_line(shared: &Shared) -> String {
    let config = &shared.config;
    let elapsed = shared.elapsed().as_secs_f64();
    let state = shared.state();
    let ops: Vec<u64> = state
        .nodes
        .iter()
        .map(glockwork_runs::NodeSeen::ops)
        .collect();
    let each: Vec<String> = config
        .nodes
        .iter()
        .zip(&ops)
        .take(NODES_SHOWN_MAX)
        .map(|(name, ops)| format!("{name} {ops}"))
        .collect();
    let more = if ops.len() > NODES_SHOWN_MAX {
        ", …"
    } else {
        ""
    };
    let all: u64 = ops.iter().sum();
    format!(
        "{} {}: {elapsed:.1} of {} s, {all} operations ({}{more})",
        config.group,
        shared.policy_name(),
        config.seconds,
        each.join(", ")
    )
}
