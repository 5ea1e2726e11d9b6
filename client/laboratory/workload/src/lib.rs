//! The `workload` command: runs an I/O load on all filesystem nodes of a cluster, injects faults, and checks the
//! result.
//!
//! This process, the coordinator, does not join the cluster. It finds the nodes by the locks that they hold
//! ([`dlm_admin::nodes::find`]), tells them what to run, and records their reports. [`glockwork_runs`] turns the
//! reports into the run's JSON document, text report and plots.
//!
//! | file | topic |
//! |---|---|
//! | `arguments.rs`, `command.rs` | the command `dlm workload` |
//! | `coordinator.rs` | one run, from finding the nodes to evaluating the result |
//! | `experiment/` | the ring under each policy, for `--experiment` and `fs-node demo` |
//! | `link_delay.rs` | slowing the link to the lock servers |
//! | `exec.rs` | a run of the user's own program |
//! | `program.rs` | one attempt to run the user's program on a node |
//! | `policies.rs` | each node's direct I/O policy |
//! | `shared.rs` | the state that a run's tasks share |
//! | `follow.rs` | following one node, across restarts |
//! | `timeline.rs` | the lock servers' times for the recovery of dead nodes |
//! | `elections.rs` | noticing elections and lost servers |
//! | `trace.rs` | collecting the nodes' glock events |
//! | `deadlock.rs` | detecting and interrupting deadlocks |
//! | `actor.rs` | scheduling and undoing a scenario's actions |
//! | `trap.rs` | keeping a task at the event for which an action waits |
//! | `split.rs` | the links and the minority of a split into groups |
//! | `injector.rs` | injecting one fault |
//! | `display.rs` | output during the run |

mod actor;
mod arguments;
mod command;
mod coordinator;
mod deadlock;
mod display;
mod elections;
mod error;
mod exec;
pub mod experiment;
mod follow;
mod injector;
mod link_delay;
mod policies;
mod program;
mod shared;
mod split;
mod timeline;
mod trace;
mod trap;

pub use arguments::WorkloadArguments;
pub use command::run;
pub use error::WorkloadError;
pub use glockwork_common::size::bytes;
pub use glockwork_runs as runs;
pub use link_delay::LinkDelay;
