//! The *document* of a run of `dlm workload`: the JSON result that is saved, with statistics, events and the
//! evaluation. In a run, all filesystem nodes do I/O while faults may be injected.

use dlm_admin::nodes::{Errors, Policy, Tally};
use serde::{Deserialize, Serialize};

use crate::attachments::Attachments;
use crate::conditions::{Conditions, Named};
use crate::config::Config;
use crate::event::Event;
use crate::limits::EVENTS_MAX;
use crate::node::{NodeRun, tally};
use crate::observations::{Deadlock, NodeSeen, Observations};
use crate::recovery::{Recovery, recoveries};
use crate::summary::Summary;
use crate::timeline::series_by_node;
use crate::trouble::{Trouble, troubles};

/// The version of the document format. A program reads all versions up to its own.
pub const FORMAT: u32 = 1;

/// The result of a run, as it is saved and as `--json` prints it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The document's format version: [`FORMAT`] of the program that wrote it.
    pub format: u32,
    pub verdict: Verdict,
    pub config: Config,
    pub elapsed_us: u64,
    /// The sums over all nodes.
    pub total: Summary,
    /// The errors that nodes found when they verified each other's writes. `None` if no verification ran.
    pub checked: Option<Errors>,
    pub deadlock: Option<Deadlock>,
    /// In order of time; at most [`EVENTS_MAX`].
    pub events: Vec<Event>,
    /// How many events are left out.
    pub events_dropped: u64,
    /// How each node recovered from each fault.
    pub recoveries: Vec<Recovery>,
    /// The length of the time intervals in which the nodes' operations are counted.
    pub interval_us: u64,
    pub nodes: Vec<NodeRun>,
    #[serde(default, skip_serializing_if = "Conditions::is_empty")]
    pub conditions: Conditions,
    #[serde(skip)]
    pub attachments: Attachments,
}

/// The result of a run: whether it was clean, and which checks failed. The checks are in `evaluation/`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// Whether there are no findings.
    pub clean: bool,
    /// The broken rules, not the injected faults.
    pub faults: Vec<Finding>,
    /// I/O errors on nodes that an injected fault affected.
    pub io_errors_excused: u64,
    /// Sessions that an injected fault ended.
    pub sessions_excused: u64,
}

/// One violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub kind: FindingKind,
    pub node: Option<String>,
    /// A sentence for the report.
    pub text: String,
}

/// The rule that was broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FindingKind {
    /// Data was wrong.
    DataErrors,
    /// The data was not verified afterwards, or a part of the scenario was not carried out.
    NotChecked,
    /// Two nodes held conflicting locks.
    Exclusion,
    /// I/O failed, and no injected fault explains that.
    IoErrors,
    /// A session ended and lost its locks, and no injected fault explains that.
    LocksLost,
    /// A node did nothing for too long.
    Stalled,
    /// A node took too long to come back.
    SlowRecovery,
    /// A node did not come back.
    NeverBack,
    /// The run deadlocked under a locking policy that promises to prevent that.
    Deadlock,
    /// The expected deadlock did not occur.
    NoDeadlock,
}

impl Run {
    /// Builds and evaluates the document of a run.
    #[must_use]
    pub fn of(seen: Observations) -> Self {
        let Observations {
            config,
            elapsed_us,
            nodes: seen_nodes,
            mut events,
            deadlock,
            checked,
        } = seen;
        events.sort_by_key(|event| event.at_us);
        let events_dropped = events.len().saturating_sub(EVENTS_MAX) as u64;
        let (total, nodes, interval_us) = summarize(&seen_nodes, elapsed_us);
        let recoveries = recoveries(&events, &troubles(&events), &nodes, interval_us, elapsed_us);
        let mut run = Self {
            format: FORMAT,
            verdict: Verdict::default(),
            config,
            elapsed_us,
            total,
            checked,
            deadlock,
            events,
            events_dropped,
            recoveries,
            interval_us,
            nodes,
            conditions: Conditions::default(),
            attachments: Attachments::default(),
        };
        run.verdict = Verdict::of(&run);
        // The evaluation needs all events, but the document has a limit.
        run.events.truncate(EVENTS_MAX);
        run
    }

    /// Returns each node's policy.
    #[must_use]
    pub fn policies(&self) -> Vec<Policy> {
        let of = |node: &String| {
            let is_noted = |&policy: &Policy| self.events.contains(&Event::of_policy(node, policy));
            Policy::ALL
                .into_iter()
                .find(is_noted)
                .unwrap_or(self.config.policy)
        };
        self.config.nodes.iter().map(of).collect()
    }

    /// Names the run's policies, such as `nofault+ordered`.
    pub(crate) fn policy_name(&self) -> String {
        let used = self.policies();
        let all = Policy::ALL
            .into_iter()
            .filter(|it| used.contains(it) || *it == self.config.policy);
        Vec::from_iter(all.map(Policy::name)).join("+")
    }

    /// Returns everything but the policy that has to be equal for two runs to be comparable.
    pub(crate) fn settings(&self) -> Named {
        let config = &self.config;
        let of_workload = [
            ("group", config.group.to_string()),
            ("nodes", config.nodes.len().to_string()),
            ("servers", config.servers.to_string()),
            ("tasks", config.tasks.to_string()),
            ("files", config.files.to_string()),
            (
                "file-size",
                config
                    .file_bytes
                    .map_or_else(|| "default".into(), |it| it.to_string()),
            ),
            ("io-size", config.io_bytes.to_string()),
            ("reads", config.reads_percent.to_string()),
            ("seconds", config.seconds.to_string()),
            ("seed", config.seed.to_string()),
            (
                "scenario",
                config.scenario.clone().unwrap_or_else(|| "none".into()),
            ),
        ];
        let mut all = self.conditions.merged();
        all.extend(of_workload.map(|(name, value)| (name.to_owned(), value)));
        all.extend(
            config
                .mappings
                .map(|it| ("mappings".into(), it.to_string())),
        );
        all
    }

    /// Returns the injected faults with their start and end times.
    #[must_use]
    pub fn troubles(&self) -> Vec<Trouble> {
        troubles(&self.events)
    }

    /// Counts the pages with wrong contents, found during or after the run.
    #[must_use]
    pub fn data_errors(&self) -> u64 {
        let found = self.checked.as_ref().map_or(0, |found| found.count);
        self.total.data_errors.count + found
    }
}

/// Returns the totals of all nodes, each node's statistics, and the length of their time intervals. *Unreported*
/// operations are only counted, because their node was lost before it reported their details.
fn summarize(seen: &[NodeSeen], elapsed_us: u64) -> (Summary, Vec<NodeRun>, u64) {
    let (mut all, mut all_unreported_ops) = (Tally::default(), 0);
    for node in seen {
        let (tally, unreported_ops) = tally(node);
        all.merge(&tally);
        all_unreported_ops += unreported_ops;
    }
    let total = Summary::of(&all, all_unreported_ops, elapsed_us);
    let (interval_us, lines) = series_by_node(seen, elapsed_us);
    let nodes = seen
        .iter()
        .zip(lines)
        .map(|(node, line)| NodeRun::of(node, line, elapsed_us, total.ops))
        .collect();
    (total, nodes, interval_us)
}
