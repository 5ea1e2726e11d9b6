//! The recent probes of the links to the other servers. `reach.rs` sends the probes, and acts on their results.

use std::collections::{BTreeMap, VecDeque};

use dlm_core::call::CallId;
use dlm_core::{ServerId, Tick};

/// The minimum and maximum backoff before a server rejoins. The minimum applies after the server is declared lost for
/// the second consecutive time. The backoff is reset if the server then goes the maximum time without being lost.
const DAMPING_US_MIN: u64 = 4_000_000;
const DAMPING_US_MAX: u64 = 64_000_000;

#[derive(Debug, Default)]
pub(super) struct Reach {
    pub(super) probe_at: Tick,
    /// The probes of each other member, newest first.
    pub(super) probes: BTreeMap<ServerId, VecDeque<Probe>>,
    pub(super) rounds: u64,
    /// When this process may announce itself again, if the cluster has ever declared it lost.
    pub(super) returns_at: Option<Tick>,
    damping_us: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    pub(super) call: CallId,
    pub(super) sent: Tick,
    pub(super) took_us: Option<u64>,
}

impl Reach {
    pub(super) fn note_loss(&mut self, now: Tick) {
        self.damping_us = match self.returns_at {
            Some(at) if now.since(at) < DAMPING_US_MAX => {
                (2 * self.damping_us).clamp(DAMPING_US_MIN, DAMPING_US_MAX)
            }
            _ => 0,
        };
        self.returns_at = Some(now.plus(self.damping_us));
    }

    pub(super) fn answered(&mut self, now: Tick, from: ServerId, call: CallId) {
        let mut probes = self.probes.get_mut(&from).into_iter().flatten();
        if let Some(probe) = probes.find(|probe| probe.call == call) {
            probe.took_us.get_or_insert_with(|| now.since(probe.sent));
        }
    }
}
