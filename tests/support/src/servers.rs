//! Prepares the lock servers that fixtures run as processes, with leases that a busy machine keeps.

use std::path::PathBuf;
use std::process::Command;

use crate::programs::program;
use crate::starvation;

/// The session lease of a test that does not wait for its end.
pub const LONG_LEASE_MS: u32 = 30_000;

#[derive(Clone, Copy, Debug)]
pub enum Leases {
    /// A session's lease has this many milliseconds, and a server's a good part of that.
    Of(u32),
    /// Those of the product or the test's own settings, for a test of real time.
    AsShipped,
}

impl Leases {
    pub const LONG: Self = Self::Of(LONG_LEASE_MS);
}

/// Prepares a `dlm-server`. `command` gives it the fixture's surroundings.
pub fn server(leases: Leases, command: impl FnOnce(PathBuf) -> Command) -> Command {
    starvation::watch();
    let mut server = command(program("dlm-server"));
    if let Leases::Of(session_ms) = leases {
        server.env("DLM_SERVER_SESSION_LEASE_MS", session_ms.to_string());
        server.env(
            "DLM_SERVER_SERVER_LEASE_MS",
            (session_ms / 5).min(3000).to_string(),
        );
    }
    server
}
