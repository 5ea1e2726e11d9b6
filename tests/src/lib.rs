//! Clusters for tests, in one process and in many, and the tools that replay recordings and write pages of the manual.

pub mod browser;
pub mod cluster;
pub mod collector;
pub mod fuzz;
pub mod oracle;
pub mod process;
pub mod reference;
pub mod ring;
pub mod spool;
pub mod volume;

pub use glockwork_sim::{self as sim, checkers};
