//! Remembers the sessions whose hosts report that they have rebooted, so that those hosts are not fenced needlessly.
//!
//! A rebooted host can attest that its former session has stopped writing, which makes a fence unnecessary. But it does
//! so only once the session's lease has expired. That is also the moment when the fence would begin, and power the host
//! off again. The host therefore reports its reboot in advance, and the fence waits briefly for the attestation.
//!
//! A report only delays a fence and never replaces it, so a lost report costs at most an unnecessary fence. For that
//! reason the reports are not replicated.
//!
//! A report cannot replace the fence, because it may come from a clone whose original is still writing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dlm_core::SessionId;
use parking_lot::{Mutex, MutexGuard};

/// How long a report stays valid, and how long a fence then waits. The host repeats its report until the session is
/// dead.
pub(crate) const GRACE: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(crate) struct Reboots(Mutex<BTreeMap<SessionId, Instant>>);

impl Reboots {
    pub(crate) fn report(&self, session: SessionId) {
        self.recent().insert(session, Instant::now());
    }

    /// Forgets a session's report, and returns whether it had one.
    pub(crate) fn take(&self, session: SessionId) -> bool {
        self.recent().remove(&session).is_some()
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<SessionId, Instant>> {
        let mut reports = self.0.lock();
        reports.retain(|_, at| at.elapsed() < GRACE);
        reports
    }
}
