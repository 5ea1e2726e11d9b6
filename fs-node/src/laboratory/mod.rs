//! The benchmark, the deadlock demo and the stress workloads of the program `fs-node`. They use only the public
//! interface of the filesystem library, and do not depend on the program's other commands.
//!
//! Each module imports only those below it in the table. These modules are in every build. The Cargo feature
//! `laboratory` only adds the command `fs-node workload`.
//!
//! | module | job |
//! |---|---|
//! | `bench/` | measures a node's overhead |
//! | `demo/` | runs a cluster on this host, and shows the deadlock and the livelock |
//! | `workload/` | the operations that a node's tasks run, and the checks of their data |
//! | `link_delay.rs` | slows the link to the lock server |
//! | `outcome.rs` | classifies a run as progress, starvation or livelock |
//! | `columns.rs` | aligns the columns of a table |

pub(crate) mod bench;
mod columns;
pub(crate) mod demo;
pub(crate) mod link_delay;
pub(crate) mod nodes;
mod outcome;
pub(crate) mod workload;
