//! Decides whether a session's stream goes to its master directly, or through a *relay*: the server that has last
//! passed on a keepalive. That server reaches the leader, and the leader reaches every master. So a session that keeps
//! its lease can also use its locks, and no other session or slot is affected.
//!
//! After two direct failures, attempts alternate between both ways. While a stream is relayed, a *probe* goes straight
//! to its master with each keepalive, and the stream returns once a few in a row were answered in time.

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
    /// The unanswered probe, and its deadline.
    probe: Option<(CallId, Tick)>,
    answers: u32,
}

impl Detour {
    /// Chooses the way of a new stream.
    pub(super) fn open(&mut self, now: Tick, relay: Option<&Endpoint>) {
        let was_direct = self.relay.is_none();
        self.relay = relay
            .filter(|_| was_direct && self.failures >= FAILURES_TO_LEAVE)
            .cloned();
        (self.began, self.probe, self.answers) = (now, None, 0);
    }

    /// Notes that the stream broke or could not be opened, without a word from the master.
    pub(super) fn failed(&mut self, now: Tick) {
        let was_steady = self.relay.is_none() && now.since(self.began) >= STEADY_US;
        self.failures = if was_steady {
            1
        } else {
            self.failures.saturating_add(1)
        };
    }

    /// Forgets the failures, which the end of the master's previous process explains.
    pub(super) const fn master_restarted(&mut self) {
        self.failures = 0;
    }

    pub(super) const fn probed(&mut self, call: CallId, until: Tick) {
        if self.probe.replace((call, until)).is_some() {
            self.answers = 0;
        }
    }

    /// Notes a successful keepalive, which may be the probe. Returns whether the direct way works again.
    pub(super) fn answered(&mut self, now: Tick, call: CallId) -> bool {
        let is_probe = self
            .probe
            .take_if(|(probe, until)| *probe == call && now <= *until)
            .is_some();
        self.answers += u32::from(is_probe);
        is_probe && self.answers >= PROBES_TO_RETURN
    }
}
