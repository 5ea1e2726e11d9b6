//! Background tasks without which the server cannot run. If one of them exits, the server fails.

use std::collections::HashMap;

use tokio::task::{Id, JoinSet};
use tracing::error;

use crate::error::ServeError;

/// Tasks that have to run as long as the server. They end when this value is dropped.
#[derive(Default)]
pub(crate) struct Vital {
    tasks: JoinSet<()>,
    jobs: HashMap<Id, &'static str>,
}

impl Vital {
    /// Starts a task. `job` describes it in the log line "the task that JOB has ended".
    pub(crate) fn spawn(
        &mut self,
        job: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.jobs.insert(self.tasks.spawn(task).id(), job);
    }

    /// Waits until one of the tasks ends, and logs which.
    pub(crate) async fn failure(&mut self) -> ServeError {
        let Some(ended) = self.tasks.join_next_with_id().await else {
            return std::future::pending().await;
        };
        let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
        error!("the task that {} has ended", self.jobs[&id]);
        ServeError::Broken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_returns_or_panics_is_a_failure() {
        for panics in [false, true] {
            let mut vital = Vital::default();
            vital.spawn("lasts", std::future::pending());
            vital.spawn("ends", async move { assert!(!panics) });
            assert!(matches!(vital.failure().await, ServeError::Broken));
        }
    }
}
