//! Remembers the sessions whose machines say that they have rebooted. Such a machine attests only once the session's
//! lease is over, which is also when its fence would begin and switch the machine off again. So that fence waits.
//!
//! A report never replaces a fence, and a lost one only costs a fence. So the reports are not replicated.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dlm_core::SessionId;

/// How long a report counts, and how long a fence then waits. The machine repeats its report until the session is dead.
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
        let mut reports = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        reports.retain(|_, at| at.elapsed() < GRACE);
        reports
    }
}
