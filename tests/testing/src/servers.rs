//! Prepares the lock servers of all fixtures, with leases that a busy machine keeps.

use std::collections::BTreeMap;
use std::env;
use std::path::PathBuf;
use std::process::Command;

use crate::programs::program;
use crate::starvation;

/// The session lease of all tests but those of real time.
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

    /// Returns the environment from which a server takes these leases, and begins to watch for starvation.
    #[must_use]
    pub fn prepare(self) -> BTreeMap<String, String> {
        starvation::watch();
        if !matches!(self, Self::Of(LONG_LEASE_MS..)) {
            needs_real_time();
        }
        let Self::Of(session_ms) = self else {
            return BTreeMap::new();
        };
        let leases = [
            ("SESSION", session_ms),
            ("SERVER", (session_ms / 5).min(3000)),
        ];
        leases
            .map(|(kind, ms)| (format!("DLM_SERVER_{kind}_LEASE_MS"), ms.to_string()))
            .into()
    }

    /// Does what [`prepare`](Self::prepare) does, for a server in the test's own process.
    #[must_use]
    pub fn flags(self) -> Vec<String> {
        let flag = |(name, ms): (String, String)| {
            let name = name.replace("DLM_SERVER_", "").replace('_', "-");
            format!("--{}={ms}", name.to_lowercase())
        };
        self.prepare().into_iter().map(flag).collect()
    }
}

/// Fails a test that has a short lease, unless nextest keeps other tests from starving it.
pub fn needs_real_time() {
    if let Ok(group) = env::var("NEXTEST_TEST_GROUP") {
        assert!(
            group == "real-time",
            "this test has a short lease: take a long one and end it with `LeaseFaults`, or add the test to the group \
             real-time in .config/nextest.toml"
        );
    }
}

/// Prepares a `dlm-server`. `command` gives it the fixture's surroundings.
pub fn server(leases: Leases, command: impl FnOnce(PathBuf) -> Command) -> Command {
    let mut server = command(program("dlm-server"));
    server.envs(leases.prepare());
    server
}

/// Makes the settings of a lone server in the test's own process, on a free port, by default with long leases. It is
/// a macro because this package cannot import the server.
#[macro_export]
macro_rules! server_settings {
    () => {
        $crate::server_settings!($crate::servers::Leases::LONG)
    };
    ($leases:expr) => {{
        use ::dlm_server::embedded::Settings;
        let loaded = ::dlm_server::settings::from_flags(&$leases.flags());
        Settings {
            timing: loaded.expect("valid leases").settings.timing,
            ..Settings::alone(([127, 0, 0, 1], 0).into())
        }
    }};
}
