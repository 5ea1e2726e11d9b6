//! Shared code for the cross-crate tests, such as an in-process cluster, a watchdog, and the rule for machines that
//! lack a feature.

pub mod browser;
pub mod cluster;
pub mod collector;
pub mod deadline;
pub mod fuzz;
pub mod machine;
pub mod oracle;
pub mod process;
pub mod reference;
pub mod ring;
pub mod spool;
pub mod volume;

pub use glockwork_sim::{self as sim, checkers};
