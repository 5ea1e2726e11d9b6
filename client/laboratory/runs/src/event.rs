//! The events of a workload run: the faults that its coordinator (`dlm workload`) injects into filesystem nodes and
//! lock servers, their reversal, and what the coordinator observes.

use std::fmt;

use dlm_admin::nodes::Policy;
use serde::{Deserialize, Serialize};

/// An action on a node or server, or an observation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// The target was partitioned from the network.
    Cut,
    /// The target's links were restored.
    Heal,
    /// The target's process was killed.
    Kill,
    /// The target was started again, after a shutdown if it was still running.
    Restart,
    /// The target's process was stopped.
    Pause,
    /// The target's process was continued.
    Resume,
    /// The target's links delay traffic.
    Slow,
    /// The target's storage stops responding.
    StallStore,
    /// The target's storage responds slowly.
    SlowStore,
    /// The target's storage fails.
    FailStore,
    /// The target's storage works again.
    ReleaseStore,
    /// Observed: the node's session has ended.
    LostSession,
    /// Observed: the process has exited or does not respond.
    Gone,
    /// Observed: the node has rejoined the run.
    Back,
    /// Observed: tasks wait for each other.
    Deadlock,
    /// Anything else.
    Note,
}

impl EventKind {
    pub const ALL: [Self; 16] = [
        Self::Cut,
        Self::Heal,
        Self::Kill,
        Self::Restart,
        Self::Pause,
        Self::Resume,
        Self::Slow,
        Self::StallStore,
        Self::SlowStore,
        Self::FailStore,
        Self::ReleaseStore,
        Self::LostSession,
        Self::Gone,
        Self::Back,
        Self::Deadlock,
        Self::Note,
    ];

    /// Returns the name used in documents, reports and plots.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cut => "cut",
            Self::Heal => "heal",
            Self::Kill => "kill",
            Self::Restart => "restart",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Slow => "slow",
            Self::StallStore => "stall-store",
            Self::SlowStore => "slow-store",
            Self::FailStore => "fail-store",
            Self::ReleaseStore => "release-store",
            Self::LostSession => "lost-session",
            Self::Gone => "gone",
            Self::Back => "back",
            Self::Deadlock => "deadlock",
            Self::Note => "note",
        }
    }

    /// Returns whether this is an action rather than an observation.
    #[must_use]
    pub const fn is_done(self) -> bool {
        !matches!(
            self,
            Self::LostSession | Self::Gone | Self::Back | Self::Deadlock | Self::Note
        )
    }

    /// Returns the faults that this action reverts.
    #[must_use]
    pub const fn undoes(self) -> &'static [Self] {
        match self {
            Self::Heal => &[Self::Cut, Self::Slow],
            Self::Restart => &[Self::Kill],
            Self::Resume => &[Self::Pause],
            Self::ReleaseStore => &[Self::StallStore, Self::SlowStore, Self::FailStore],
            _ => &[],
        }
    }

    /// Returns whether this action can be a fault. A restart is one only if it does not follow a kill.
    #[must_use]
    pub(crate) const fn hurts(self) -> bool {
        self.is_done() && !matches!(self, Self::Heal | Self::Resume | Self::ReleaseStore)
    }
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Microseconds since the run's start.
    pub at_us: u64,
    pub kind: EventKind,
    /// The affected nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// The ids of the targeted servers. If the target was the leader, this is the leader at that time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<u64>,
    /// A description that omits the affected nodes and servers.
    pub text: String,
}

impl Event {
    /// The text of the note that is recorded if no other node could verify a node's writes.
    pub const READ_OWN_WRITES: &str = "it has read back its own writes";

    /// Records a node's policy in a run whose nodes have different policies. [`crate::Run::policies`] reads it back.
    #[must_use]
    pub fn of_policy(node: &str, policy: Policy) -> Self {
        Self::of_node(0, EventKind::Note, node, format!("its policy is {policy}"))
    }

    /// The steps in a dead node's recovery that follow the loss of its session. The document's format has no kinds
    /// for them, so each step is a note whose text begins with the step's name and a colon.
    pub const STEPS: [&str; 4] = ["fence", "replay", "release", "rejoin"];

    /// Returns the name under which reports show the event, which is its kind or its step, and the rest of its text.
    #[must_use]
    pub fn heading(&self) -> (&str, &str) {
        let is_step =
            |(name, _): &(&str, &str)| self.kind == EventKind::Note && Self::STEPS.contains(name);
        let step = self.text.split_once(": ").filter(is_step);
        step.unwrap_or_else(|| (self.kind.name(), &self.text))
    }

    /// Creates an event for one node.
    #[must_use]
    pub fn of_node(
        at_us: u64,
        kind: EventKind,
        node: impl Into<String>,
        text: impl Into<String>,
    ) -> Self {
        Self {
            nodes: vec![node.into()],
            ..Self::of_all(at_us, kind, text)
        }
    }

    /// Creates an event for one server.
    #[must_use]
    pub fn of_server(at_us: u64, kind: EventKind, server: u64, text: impl Into<String>) -> Self {
        Self {
            servers: vec![server],
            ..Self::of_all(at_us, kind, text)
        }
    }

    /// Creates an event with no specific target.
    #[must_use]
    pub fn of_all(at_us: u64, kind: EventKind, text: impl Into<String>) -> Self {
        Self {
            at_us,
            kind,
            nodes: Vec::new(),
            servers: Vec::new(),
            text: text.into(),
        }
    }

    /// Lists the targets, or counts them if there are more than two of a kind: `node2, server 1`, `3 nodes`.
    #[must_use]
    pub fn whom(&self) -> String {
        const NAMED_MAX: usize = 2;
        let mut named: Vec<String> = match self.nodes.len() {
            0..=NAMED_MAX => self.nodes.clone(),
            many => vec![format!("{many} nodes")],
        };
        match self.servers.len() {
            0..=NAMED_MAX => {
                named.extend(self.servers.iter().map(|server| format!("server {server}")));
            }
            many => named.push(format!("{many} servers")),
        }
        named.join(", ")
    }
}
