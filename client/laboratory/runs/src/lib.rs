//! Workload runs on a cluster's nodes, as plain data: scenarios, result documents, their evaluation, reports and plots.
//!
//! This crate does no networking. A coordinator, such as `dlm workload`, reads a [`Scenario`] (settings and a fault
//! schedule), builds a [`Config`] from it, and performs the scenario's actions on schedule. Meanwhile it records a
//! [`NodeSeen`] for each node, with a [`Life`] for each period in which the node worked, and [`Event`]s. [`Run::of`]
//! turns these observations into a document with recovery times and the [`Verdict`]. The verdict is the run's result
//! (clean or not clean), and determines the exit code.
//!
//! ```
//! use dlm_admin::nodes::Progress;
//! use glockwork_runs::{Config, Event, Life, NodeSeen, Run, Scenario, Observations, Settings, report};
//!
//! let scenario = Scenario::parse("cut.toml", r#"
//!     [workload]
//!     seconds = 30
//!     [[at]]
//!     time = "5s"
//!     do = "cut"
//!     target = "node2"
//!     for = "8s"
//! "#).unwrap();
//! let flags = Settings { seed: Some(7), ..Settings::default() };
//! let nodes = vec!["node1".to_owned(), "node2".to_owned()];
//! let settings = flags.or(&scenario.settings);
//! let mut config = Config::new(&settings, nodes.clone(), 3, "0.1.0", 1_796_103_000).unwrap();
//! config.scenario = Some(scenario.name.clone());
//! (config.expect, config.bounds) = (scenario.expect, scenario.bounds);
//! scenario.check_length(config.seconds).unwrap();
//! scenario.check_names(&nodes, &[1, 2, 3]).unwrap();
//!
//! let mut life = Life::new(0);
//! life.progress(&Progress { first: 0, ops: vec![3, 4], elapsed_us: 200_000 });
//! life.lost(250_000, "its process ended");
//! let mut seen = Observations::new(config);
//! seen.elapsed_us = 30_000_000;
//! seen.nodes = vec![NodeSeen { name: "node2".into(), lives: vec![life] }];
//! for action in &scenario.actions {
//!     let done_us = action.at_us + 1_200;
//!     seen.events.push(Event::of_node(done_us, action.verb.event(), "node2", "as scheduled"));
//! }
//! let run = Run::of(seen);
//! assert_eq!(run.verdict.exit_code(), 1, "node2 never came back, though it was healed");
//! println!("{}", report::run(&run));
//! ```

mod attachments;
mod conditions;
mod config;
pub mod directory;
mod evaluation;
mod event;
mod exec;
mod humanize;
pub mod limits;
mod node;
mod observations;
pub mod outcome;
pub mod plot;
mod recovery;
pub mod report;
mod rounds;
mod run;
#[cfg(test)]
mod sample;
pub mod scenario;
mod settings;
mod summary;
mod timeline;
mod trace;
mod trouble;

pub use attachments::Attachments;
pub use conditions::Conditions;
pub use config::{Bounds, Config};
pub use event::{Event, EventKind};
pub use exec::{Attempt, ExecRun};
pub use humanize::counted;
pub use node::{LifeRun, NodeRun};
pub use observations::{Deadlock, Life, NodeSeen, Observations};
pub use recovery::Recovery;
pub use run::{FORMAT, Finding, FindingKind, Run, Verdict};
pub use scenario::{Action, Direction, Expect, Scenario, ScenarioError, Target, Trigger, Verb};
pub use settings::{Settings, SettingsError};
pub use summary::{Summary, ratio, rounded};
pub use trace::Recording;
pub use trouble::{Member, Trouble, troubles};
