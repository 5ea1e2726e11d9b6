//! Decides whether a session's stream to a master is direct, or is relayed through another lock server.
//!
//! In a partial network partition, a client may reach some lock servers, but not the master of its locks. Its session
//! would stay alive, and yet be unable to use or release those locks. So the session can use a *relay*: the server that
//! most recently forwarded one of its keepalives. That server can reach the leader, and the leader can reach every
//! master. A session that can renew its lease can therefore also use its locks, and no other session or slot is
//! affected.
//!
//! After two direct streams have failed, the session alternates between relayed and direct attempts. While a stream is
//! relayed, the session sends a probe directly to the master with each keepalive. It switches back to a direct stream
//! when three consecutive probes have received a reply in time.
//!
//! Moving the slot instead would not do. There may be no server that all clients can reach, and one client's network
//! problem should not disturb the other clients.

use dlm_core::Tick;
use dlm_core::cluster::Endpoint;

use super::call::CallId;

/// One failure may be a restart or a reset.
const FAILURES_TO_LEAVE: u32 = 2;
const PROBES_TO_RETURN: u32 = 3;

/// A direct stream that breaks sooner than this has not shown that its link works.
const STEADY_US: u64 = 10_000_000;

#[derive(Clone, Debug, Default)]
pub(super) struct Detour {
    /// The relay of the current stream or attempt.
    pub(super) relay: Option<Endpoint>,
    began: Tick,
    failures: u32,
    /// The probe that awaits its reply, and its deadline.
    probe: Option<(CallId, Tick)>,
    answers: u32,
}

impl Detour {
    /// Chooses whether a new stream is direct or relayed.
    pub(super) fn open(&mut self, now: Tick, relay: Option<&Endpoint>) {
        let was_direct = self.relay.is_none();
        self.relay = relay
            .filter(|_| was_direct && self.failures >= FAILURES_TO_LEAVE)
            .cloned();
        (self.began, self.probe, self.answers) = (now, None, 0);
    }

    /// Notes that the stream broke or could not be opened, without a message from the master.
    pub(super) fn failed(&mut self, now: Tick) {
        let was_steady = self.relay.is_none() && now.since(self.began) >= STEADY_US;
        self.failures = if was_steady {
            1
        } else {
            self.failures.saturating_add(1)
        };
    }

    /// Forgets the failures, because they are explained by the master's restart.
    pub(super) const fn master_restarted(&mut self) {
        self.failures = 0;
    }

    pub(super) const fn probed(&mut self, call: CallId, until: Tick) {
        if self.probe.replace((call, until)).is_some() {
            self.answers = 0;
        }
    }

    /// Notes a successful keepalive, which may be the probe. Returns whether the direct connection works again.
    pub(super) fn answered(&mut self, now: Tick, call: CallId) -> bool {
        let is_probe = self
            .probe
            .take_if(|(probe, until)| *probe == call && now <= *until)
            .is_some();
        self.answers += u32::from(is_probe);
        is_probe && self.answers >= PROBES_TO_RETURN
    }
}
