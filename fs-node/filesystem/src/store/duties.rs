//! Tracks what the node's background threads are doing, to detect a thread that hangs.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::locked;

type Begun = (Instant, &'static str);

/// The jobs in progress: one entry for each busy thread or submitted transfer.
#[derive(Clone, Debug, Default)]
pub struct Duties(Arc<Mutex<Vec<Begun>>>);

/// One job, which ends when this is dropped.
pub struct Duty {
    duties: Duties,
    begun: Begun,
}

impl Duties {
    /// Notes the start of `what`, which completes the sentence "the node has been …".
    pub fn begin(&self, what: &'static str) -> Duty {
        let begun = (Instant::now(), what);
        locked(&self.0).push(begun);
        Duty {
            duties: self.clone(),
            begun,
        }
    }

    /// Returns the oldest job and its age.
    pub(crate) fn oldest(&self) -> Option<(&'static str, Duration)> {
        let (since, what) = *locked(&self.0).iter().min()?;
        Some((what, since.elapsed()))
    }
}

impl Duty {
    pub(super) fn age(&self) -> Duration {
        self.begun.0.elapsed()
    }
}

impl Drop for Duty {
    fn drop(&mut self) {
        let mut all = locked(&self.duties.0);
        if let Some(at) = all.iter().position(|&begun| begun == self.begun) {
            all.swap_remove(at);
        }
    }
}
