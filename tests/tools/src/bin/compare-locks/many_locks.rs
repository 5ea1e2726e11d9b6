//! What the scenarios `pipelined` and `memory` need from a client of another lock service.

use std::io;
use std::time::Instant;

use glockwork_bench::Tally;
use glockwork_bench::clients::LockClient;

/// A client that can hold many locks and have many requests in flight.
pub(crate) trait ManyLocks: LockClient {
    /// Keeps 500 requests in flight. Each lock is released on its grant and requested again at once. Leaves nothing
    /// held or in flight.
    fn pipelined(&mut self, until: Instant) -> impl Future<Output = io::Result<Tally>> + Send;

    /// Acquires `locks` locks and keeps them.
    fn hold(&mut self, locks: u32) -> impl Future<Output = io::Result<()>> + Send;
}
