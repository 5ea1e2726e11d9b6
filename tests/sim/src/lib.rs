//! A deterministic, single-threaded simulator of a cluster: servers, clients, clocks, disks, the network, and their
//! faults.
//!
//! | file | what |
//! |---|---|
//! | `process.rs` | a process: a state machine with inputs and outputs |
//! | `world.rs` | the *world*: all processes, virtual time and the event queue |
//! | `random.rs` | the seed, split by purpose; the digest by which two runs are compared |
//! | `clock.rs` | every host's own clock |
//! | `injection.rs` | applies faults to processes, disks, links and streams |
//! | `network.rs` | links that delay, lose and duplicate messages |
//! | `streams.rs` | ordered, breakable streams over the links |
//! | `faults.rs` | fault plans and their coverage |
//! | `report.rs` | the report for a failed seed |
//! | `cluster/` | the whole cluster: servers, sessions, locks |
//!
//! The simulator never sleeps or reads a real clock. The same seed gives the same run, bit for bit: [`World::trace`] is
//! a digest of every process's inputs and outputs.
//!
//! The world records events, such as a reply's arrival or a process's death, in a [`History`](checkers::History) for
//! the [checkers]. They carry world time, which no process can see.

pub mod checkers;
pub mod clock;
pub mod cluster;
pub mod faults;
mod injection;
pub mod network;
pub mod process;
pub mod random;
pub mod report;
mod streams;
mod world;

pub use clock::Clock;
pub use faults::{Fault, Faults, Kind, Plan};
pub use network::{Delay, Gate, Network};
pub use process::{Device, Input, Output, Process, ProcessId, StreamKey};
pub use random::{Purpose, Random};
pub use world::{State, World};
