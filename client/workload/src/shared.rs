//! The state of one run of `dlm workload`, shared by the tasks that follow the nodes, inject faults and look for
//! deadlocks.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use dlm_admin::nodes::{Errors, FoundNode, Ledger, NodeHandle, Policy, Workload, find};
use dlm_locks::Servers;
use glockwork_runs::{Config, Deadlock, Event, EventKind, NodeSeen, Observations};
use tokio::time::timeout;

use crate::display::Display;

/// The timeout of a request to a server or a node.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(5);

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
    start: OnceLock<Instant>,
    state: Mutex<State>,
}

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) nodes: Vec<NodeSeen>,
    /// The handle and session of each node's latest known process.
    pub(crate) handles: Vec<(NodeHandle, u64)>,
    /// The expected file contents, according to the writes that each node has reported.
    pub(crate) ledgers: BTreeMap<usize, Vec<Ledger>>,
    pub(crate) events: Vec<Event>,
    pub(crate) deadlock: Option<Deadlock>,
    /// The deadlock's lock graph, as SVG.
    pub(crate) picture: Option<String>,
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
            deadlock: None,
            picture: None,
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
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
        let at = event.at_us as f64 / 1e6;
        let (whom, kind, text) = (event.whom(), event.kind, &event.text);
        self.display
            .print(&format!("{at:6.1} s  {kind:<13} {whom:<12} {text}"));
        self.state().events.push(event);
    }

    /// Records an event of one node at the current time.
    pub(crate) fn node_event(&self, index: usize, kind: EventKind, text: impl Into<String>) {
        let name = &self.config.nodes[index];
        self.record(Event::of_node(self.now_us(), kind, name, text));
    }

    pub(crate) fn observations(&self) -> Observations {
        let state = self.state();
        Observations {
            elapsed_us: state.last_result_us,
            nodes: state.nodes.clone(),
            events: state.events.clone(),
            deadlock: state.deadlock.clone(),
            checked: state.checked.clone(),
            ..Observations::new(self.config.clone())
        }
    }
}
