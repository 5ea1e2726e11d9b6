//! The deadlock demo, the benchmark and the stress workloads of a filesystem node, and the node commands that control
//! them. The programs `fs-node` and `glockwork-demo` share this library, and its interface is unstable.
//!
//! A newcomer waits for this package to compile, so it must not depend on the mount or on the other commands of
//! `fs-node`. Each module imports only the modules below it in the table.
//!
//! | module | job |
//! |---|---|
//! | `bench/` | measures a node's overhead |
//! | `demo/` | runs the experiment on a cluster of child processes |
//! | `service/` | handles the node commands of `dlm node` and `dlm workload` |
//! | `workload/` | the operations that a node's tasks run, and the checks of their data |
//! | `nodes.rs` | a node's hold rule, and how it detects page faults |
//! | `program.rs` | what both programs set up when they start |

pub mod bench;
pub mod demo;
pub mod nodes;
pub mod program;
pub mod service;
mod workload;
