//! The state of one run of `dlm workload`, shared by the tasks that follow the nodes, inject faults and look for
//! deadlocks.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use dlm_admin::graph::{GraphSnapshot, svg};
use dlm_admin::internal::sessions::list_failures;
use dlm_admin::nodes::{Errors, FoundNode, NodeHandle, Policy, Workload, WorkloadLedger, find};
use dlm_locks::Servers;
use glockwork_runs::{
    Attachments, Conditions, Config, Deadlock, Event, EventKind, NodeSeen, Observations,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::display::Display;
use crate::timeline::Timeline;
use crate::trace::Tracer;

/// The timeout of a request to a server or a node.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(5);

/// How often each server is asked for the sessions that have died, and the timeout of that request.
pub(crate) const FAILURES_EVERY: Duration = Duration::from_secs(1);

/// A run in progress.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) servers: Servers,
    pub(crate) lockspace: String,
    pub(crate) config: Config,
    /// Each node's policy.
    pub(crate) policies: Vec<Policy>,
    /// The ID by which the nodes know this run.
    pub(crate) run: u64,
    pub(crate) display: Display,
    /// The endpoint of each server, by its number.
    pub(crate) each_server: BTreeMap<u64, Servers>,
    pub(crate) conditions: Conditions,
    /// `None` if the run has no trace.
    pub(crate) tracer: Option<Tracer>,
    start: OnceLock<Instant>,
    state: Mutex<State>,
}

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) nodes: Vec<NodeSeen>,
    /// The handle and session of each node's latest known process.
    pub(crate) handles: Vec<(NodeHandle, u64)>,
    /// The expected file contents, according to the writes that each node has reported.
    pub(crate) ledgers: BTreeMap<usize, Vec<WorkloadLedger>>,
    /// The events that the coordinator has caused or observed. `timeline` has the others.
    pub(crate) events: Vec<Event>,
    pub(crate) timeline: Timeline,
    pub(crate) deadlock: Option<Deadlock>,
    /// The deadlock's lock graph.
    pub(crate) graph: Option<GraphSnapshot>,
    /// The errors found by reading back the files. `None` if they were not read, or could not be.
    pub(crate) checked: Option<Errors>,
    pub(crate) last_result_us: u64,
    /// When a node last reported a completed operation.
    pub(crate) last_progress: Instant,
}

impl Shared {
    pub(crate) fn new(
        servers: Servers,
        lockspace: String,
        config: Config,
        policies: Vec<Policy>,
        run: u64,
        handles: Vec<(NodeHandle, u64)>,
        display: Display,
    ) -> Self {
        let seen = |name: &String| NodeSeen {
            name: name.clone(),
            lives: Vec::new(),
        };
        let now = Instant::now();
        let is_mixed = policies.iter().any(|&policy| policy != config.policy);
        let noted = config.nodes.iter().zip(&policies).filter(|_| is_mixed);
        let state = State {
            nodes: config.nodes.iter().map(seen).collect(),
            handles,
            ledgers: BTreeMap::new(),
            events: noted
                .map(|(node, &policy)| Event::of_policy(node, policy))
                .collect(),
            timeline: Timeline::default(),
            deadlock: None,
            graph: None,
            checked: None,
            last_result_us: 0,
            last_progress: now,
        };
        Self {
            servers,
            lockspace,
            config,
            policies,
            run,
            display,
            each_server: BTreeMap::new(),
            conditions: Conditions::default(),
            tracer: None,
            start: OnceLock::new(),
            state: Mutex::new(state),
        }
    }

    /// Builds the request for the node at `index`.
    pub(crate) fn workload(&self, index: usize, length_us: u64) -> Workload {
        Workload {
            policy: self.policies[index],
            ..self.config.workload(self.run, index, length_us)
        }
    }

    /// Names the nodes' policies, such as `nofault+ordered`.
    pub(crate) fn policy_name(&self) -> String {
        let used = Policy::ALL
            .into_iter()
            .filter(|it| self.policies.contains(it));
        Vec::from_iter(used.map(Policy::name)).join("+")
    }

    /// Starts the run's clock. Call it once all nodes are ready, or their preparation time would count as a pause.
    pub(crate) fn start_clock(&self) {
        self.state().last_progress = *self.start.get_or_init(Instant::now);
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.start.get().map_or(Duration::ZERO, Instant::elapsed)
    }

    /// Returns the time since the start, as events record it.
    pub(crate) fn now_us(&self) -> u64 {
        self.elapsed().as_micros() as u64
    }

    /// Converts a time since the start to an instant.
    pub(crate) fn at(&self, after: Duration) -> tokio::time::Instant {
        (*self.start.get().expect("the clock runs") + after).into()
    }

    /// Returns the run's remaining time.
    pub(crate) fn left_us(&self) -> u64 {
        self.config.length_us().saturating_sub(self.now_us())
    }

    /// Locks the state. Ignores poisoning, because the state is consistent at every moment.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Lists the live nodes. Returns `None` if the servers do not respond.
    pub(crate) async fn live_nodes(&self) -> Option<Vec<FoundNode>> {
        let finding = find(&self.servers, &self.lockspace);
        timeout(ANSWER_MAX, finding).await.ok()?.ok()
    }

    /// Finds a live node by its name.
    pub(crate) async fn live_node(&self, name: &str) -> Option<FoundNode> {
        let nodes = self.live_nodes().await?;
        nodes.into_iter().find(|node| node.name == name)
    }

    /// Records and prints an event.
    pub(crate) fn record(&self, event: Event) {
        self.print(&event);
        self.state().events.push(event);
    }

    fn print(&self, event: &Event) {
        if !self.display.shows_events {
            return;
        }
        let (at, whom) = (event.at_us as f64 / 1e6, event.whom());
        let (heading, text) = event.heading();
        (self.display).print(&format!("{at:6.1} s  {heading:<13} {whom:<12} {text}"));
    }

    fn started(&self) -> Instant {
        *self.start.get().expect("the clock runs")
    }

    /// Asks all servers for the sessions that have died, and prints the new steps of their recovery.
    pub(crate) async fn fetch_failures(&self) {
        let mut asking = JoinSet::new();
        for server in self.each_server.clone().into_values() {
            asking.spawn(async move {
                let reply = timeout(FAILURES_EVERY, list_failures(&server)).await;
                Some((reply.ok()?.ok()?, Instant::now()))
            });
        }
        let replies = asking.join_all().await;
        let timeline = &mut self.state().timeline;
        for (reply, received) in replies.into_iter().flatten() {
            timeline.failures.merge(reply, received);
        }
        let news = timeline.news(&self.config.nodes, self.started());
        news.iter().for_each(|event| self.print(event));
    }

    /// Notes that the servers no longer list a session of the node at `index`.
    pub(crate) fn note_session_end(&self, index: usize, session: u64) {
        let (node, now_us) = (&self.config.nodes[index], self.now_us());
        self.state().timeline.note_end(session, node, now_us);
    }

    /// Makes a node's process record its glock events for the rest of the run, if the run has a trace.
    pub(crate) async fn trace(&self, node: &NodeHandle) {
        if let Some(tracer) = &self.tracer {
            let (left_us, nodes) = (self.left_us(), self.config.nodes.len() as u64);
            let share = left_us as f64 / (self.config.length_us() * nodes) as f64;
            tracer.follow(node, left_us, share).await;
        }
    }

    /// Ends the trace, and takes the results that are saved in files of their own.
    pub(crate) async fn attachments(&self) -> Attachments {
        let deadlock_svg = self.state().graph.as_ref().map(svg::render);
        let recordings = match &self.tracer {
            Some(tracer) => Some(tracer.finish(self.started()).await),
            None => None,
        };
        Attachments {
            deadlock_svg,
            recordings,
        }
    }

    /// Returns all events of the run, in any order.
    pub(crate) fn events(&self) -> Vec<Event> {
        let state = self.state();
        let of_servers = state.timeline.events(&self.config.nodes, self.started());
        [state.events.clone(), of_servers].concat()
    }

    /// Records an event of one node at the current time.
    pub(crate) fn node_event(&self, index: usize, kind: EventKind, text: impl Into<String>) {
        let name = &self.config.nodes[index];
        self.record(Event::of_node(self.now_us(), kind, name, text));
    }

    pub(crate) fn observations(&self) -> Observations {
        let (events, state) = (self.events(), self.state());
        Observations {
            elapsed_us: state.last_result_us,
            nodes: state.nodes.clone(),
            events,
            deadlock: state.deadlock.clone(),
            checked: state.checked.clone(),
            ..Observations::new(self.config.clone())
        }
    }
}
