//! Support for the system tests: clusters, workloads, fuzz targets, a replay of kernel recordings, and a doc generator.

pub mod browser;
pub mod cluster;
pub mod collector;
pub mod fuzz;
pub mod oracle;
pub mod process;
pub mod reference;
pub mod volume;

pub use glockwork_sim::{self as sim, checkers};
