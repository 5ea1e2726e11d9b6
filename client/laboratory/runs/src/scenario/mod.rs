//! A scenario is a TOML file with a workload, the faults to inject while it runs, and the expected outcome. `dlm
//! workload` runs it on a cluster, whose *members* are the filesystem nodes and the lock servers.
//!
//! ```toml
//! [workload]                 # all optional; command-line flags take precedence
//! policy = "ordered"         # as for --policy
//! group = "cross"            # as for --group
//! seconds = 30
//! tasks = 2
//! files = 6
//! file-size = "1m"           # each task gets a part; default: two I/Os for each task
//! io = "32k"
//! reads-percent = 50
//! seed = 1
//! mappings = 1               # only for the group ring
//! hold-rule = "turns"        # or gfs2; default: each node's own
//! delay = "5ms"              # between the nodes and the servers, in each direction
//!
//! [expect]
//! verdict = "clean"          # or "deadlock": then a run without one is not clean
//! stall = "2s"               # the longest that a node without a fault may go without an operation
//! recovery = "10s"           # the longest that a node may take after its fault is undone
//!
//! [[at]]
//! time = "5s"
//! do = "cut"
//! target = "node2"
//! one-way = "from"           # only traffic from the target is lost; "to": only traffic to it
//! for = "8s"                 # then it is healed
//! ```
//!
//! | do | to | is undone by | also |
//! |---|---|---|---|
//! | `cut` | any member: its links to servers are cut | `heal` | `one-way`, `for` |
//! | `slow` | any member: its links to servers are delayed | `heal` | `delay`, `one-way`, `for` |
//! | `kill` | any member | `restart` | `for` |
//! | `pause` | any member: its process is stopped | `resume` | `for` |
//! | `stall-store`, `fail-store` | nodes: every read and write of the volume hangs or fails | `release-store` | `for` |
//! | `slow-store` | nodes: each read and write takes longer | `release-store` | `delay`, `for` |
//! | `restart` | any member: stopped if it runs, then started | | |
//! | `restart-rolling` | `nodes`, `servers`: restarted one at a time, each after the previous one has recovered | | |
//!
//! A target is a node's name, `server` and a number, `leader`, `a-follower`, `nodes`, `servers` or `everything`.
//! `leader` is resolved when the action runs. The action that undoes it applies to the same server.
//!
//! With `on = "lock-cycle"` or `on = "retry"`, an action waits from its time until a task reaches that event. The task
//! runs on the target, or on the node that `of` names, and stays at the event while the action is carried out.
//!
//! With a `peer`, the actions `cut`, `slow` and `heal` apply only to the link between the target and that member.
//!
//! The action `split` has `groups` instead of a target (`split.rs`). A section `[random]` replaces the list of actions
//! with random ones (`random.rs`).

mod check;
mod error;
mod file;
mod random;
mod split;
mod target;
#[cfg(test)]
mod tests;
mod units;
mod verb;

use dlm_admin::nodes::IoEvent;

pub use error::{Mistake, ScenarioError};
pub use target::Target;
pub use verb::{Direction, Verb};

use crate::config::Bounds;
pub use crate::config::Expect;
use crate::settings::Settings;

/// A checked scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// The file's name without directory and extension.
    pub name: String,
    /// The `[workload]` section.
    pub settings: Settings,
    pub expect: Expect,
    pub bounds: Bounds,
    /// In order of time, including the actions that undo others.
    pub actions: Vec<Action>,
    /// The `[random]` section.
    pub(crate) random: Option<Random>,
    /// The file's contents. Empty if there is no file.
    pub text: String,
    /// The file's path for messages.
    pub(crate) shown: String,
}

/// A scheduled action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    /// When, in microseconds from the run's start.
    pub at_us: u64,
    pub verb: Verb,
    pub target: Target,
    /// The link's other end, if the action applies to only one link of its target.
    pub peer: Option<Target>,
    /// The groups of a `split`, which is a `cut` of `everything` that spares the links within each group. Empty for
    /// other actions.
    pub groups: Vec<Vec<Target>>,
    /// The indexes of the actions that this one undoes. It applies to the members that those actions affected.
    pub undoes: Vec<usize>,
    /// The line in the file, or 0 if there is none.
    pub line: usize,
    /// The event for which the action waits, once its time has come.
    pub on: Option<Trigger>,
}

/// An event on a node, at which an action is carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trigger {
    pub event: IoEvent,
    pub node: String,
}

/// The `[random]` section of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Random {
    /// Empty for all kinds that are possible.
    kinds: Vec<&'static str>,
    longest_ms: u64,
}

impl Random {
    /// The kinds of fault. `cut-link` is a `cut` with a peer.
    const KINDS: [&str; 8] = [
        "cut",
        "cut-link",
        "split",
        "slow",
        "kill",
        "pause",
        "stall-store",
        "slow-store",
    ];
    const SHORTEST_MS: u64 = 200;
    /// Twice the default lease, so that about half of the faults outlast a lease.
    const LONGEST_MS_DEFAULT: u64 = 10_000;
}

impl Scenario {
    /// Checks that all actions fit into a run of `seconds`. Parsing has already checked this for the `seconds` in the
    /// file.
    ///
    /// # Errors
    /// [`ScenarioError`] with the actions that are too late.
    pub fn check_length(&self, seconds: u64) -> Result<(), ScenarioError> {
        ScenarioError::of(&self.shown, self.late_actions(seconds))
    }

    /// Checks that all targets exist.
    ///
    /// # Errors
    /// [`ScenarioError`] with the unknown targets and the existing members.
    pub fn check_names(&self, nodes: &[String], servers: &[u64]) -> Result<(), ScenarioError> {
        let unknown = |(_, target): &(usize, Target)| match target {
            Target::Node(name) => !nodes.contains(name),
            Target::Server(number) => !servers.contains(number),
            Target::Follower => servers.len() < 2,
            _ => false,
        };
        let servers = servers
            .iter()
            .map(|number| Target::Server(*number).to_string());
        let there: Vec<String> = nodes.iter().cloned().chain(servers.clone()).collect();
        let there = there.join(", ");
        let named = self.actions.iter().flat_map(|action| {
            let ends = [&action.target]
                .into_iter()
                .chain(&action.peer)
                .chain(action.groups.iter().flatten())
                .cloned()
                .chain(action.on.clone().map(|on| Target::Node(on.node)));
            ends.map(|end| (action.line, end))
        });
        let mistakes = named.filter(unknown).map(|(line, target)| {
            Mistake::at(line, format!("there is no {target}; there are {there}"))
        });
        ScenarioError::of(&self.shown, mistakes.collect())
    }

    fn late_actions(&self, seconds: u64) -> Vec<Mistake> {
        let late = |action: &&Action| action.at_us >= seconds.saturating_mul(1_000_000);
        let mistakes = self.actions.iter().filter(late).map(|action| {
            let text = format!(
                "{} {} at {} is not before the end of a run of {seconds} s; give it an earlier time or a shorter \
                 `for`, or make the run longer",
                action.verb,
                action.target,
                units::format_time(action.at_us)
            );
            Mistake::at(action.line, text)
        });
        mistakes.collect()
    }
}
