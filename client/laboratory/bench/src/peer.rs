//! The interface to *peers*: other lock services that a program can have measured beside Glockwork. The tool
//! `compare-locks` in `tests/tools/` implements it.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use crate::report::Service;
use crate::scenario::Scenario;
use crate::tally::Tally;

/// A service that can be started with a certain number of servers.
#[tonic::async_trait(?Send)]
pub trait Installed: Display {
    fn is_replicated(&self) -> bool;

    /// Starts the service and warms it up for `warm_up`.
    async fn start(&self, clients: usize, warm_up: Duration) -> io::Result<Box<dyn Peer>>;
}

/// A running service and its clients. Dropping it stops the service.
#[tonic::async_trait(?Send)]
pub trait Peer {
    fn service(&self) -> &Service;

    /// Returns whether the service supports the scenario.
    fn has(&self, scenario: Scenario) -> bool;

    /// Returns the process IDs of the servers and their descendants.
    fn processes(&self) -> Vec<u32>;

    /// Runs the scenario for `duration`.
    async fn run(&mut self, scenario: Scenario, duration: Duration) -> io::Result<Tally>;

    /// Acquires and keeps `locks` locks. Returns by how many bytes the servers grew.
    async fn hold(&mut self, locks: u32) -> io::Result<u64>;

    /// Runs the clients for `duration`, and kills the leader once `after` has passed.
    async fn fail_over(&mut self, after: Duration, duration: Duration) -> io::Result<Tally>;
}
