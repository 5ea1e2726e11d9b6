//! Experiments with the filesystem. They use only the library's public interface, and know nothing of the commands.
//!
//! Each module imports only those below it. The Cargo feature `laboratory` adds the command `fs-node workload`; these
//! modules are in every build.
//!
//! | module | job |
//! |---|---|
//! | `bench/` | measures a node's overhead |
//! | `demo/` | runs a cluster on this machine, and shows the deadlock |
//! | `workload/` | the operations that a node's tasks run, and the checks of their data |
//! | `columns.rs` | aligns the columns of a table |

pub(crate) mod bench;
mod columns;
pub(crate) mod demo;
pub(crate) mod workload;
