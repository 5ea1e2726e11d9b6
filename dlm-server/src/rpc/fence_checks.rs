//! Checks this server's fencing configuration before a fence is needed. Unlike `try-fence`, these checks run in the
//! server itself. They therefore have the same user and sandbox as a real fence, and know the sessions' names.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use glockwork_proto::internal::FENCE_FAILS;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::context::ServiceContext;
use crate::fence::{Fencer, Power};
use crate::inspect::Look;

/// How often each host's fence agent is queried, normally and after a failure. A BMC may lock out a user after repeated
/// failures.
const FENCE_CHECK_EVERY: Duration = Duration::from_secs(600);
const FAILED_CHECK_EVERY: Duration = Duration::from_secs(60);

const LOOK_EVERY: Duration = Duration::from_secs(2);

/// The maximum number of sessions that a server lists as matching no `[[fence]]` table.
const UNMATCHED_MAX: usize = 16;

impl ServiceContext {
    /// Lists why a fence would fail now.
    pub(super) async fn fence_warnings(self: &Arc<Self>) -> Vec<String> {
        let Some(fencer) = &self.fencer else {
            return Vec::new();
        };
        let names = self.look(|machine, _| {
            let state = machine.state();
            let writers = state
                .sessions()
                .iter()
                .filter(|(id, it)| it.is_live() && Fencer::may_write(state, **id));
            BTreeSet::from_iter(writers.map(|(_, it)| it.name.to_string()))
        });
        let names = names.await.unwrap_or_default();
        let unmatched = names
            .iter()
            .filter_map(|name| fencer.machine_of(name).err())
            .take(UNMATCHED_MAX);
        let command = fencer.command().filter(|it| !it.can_start());
        let command = command.map(|it| {
            format!("the server cannot start {it}; install it, and let the server's user run it")
        });
        let failed = Vec::from_iter(self.failed_fences.borrow().values().cloned());
        let all = unmatched.chain(command).chain(failed);
        all.map(|why| format!("{FENCE_FAILS}: {why}")).collect()
    }

    /// Periodically asks each host's fence agent for the power status. Never returns.
    pub(crate) async fn check_fences(self: Arc<Self>, fencer: Arc<Fencer>) {
        let mut due = Vec::from_iter(fencer.machines().map(|_| Instant::now()));
        loop {
            for (machine, due) in fencer.machines().zip(&mut due) {
                if Instant::now() < *due || self.is_fencing().await {
                    continue;
                }
                let name = machine.name();
                let failure = match fencer.power_of(machine).await {
                    // A host may be off on purpose. What matters is that its agent has responded.
                    Ok(Power::On | Power::Off | Power::Unknown) => None,
                    Err(why) => Some(format!(
                        "the agent for {name} says \"{why}\"; correct its table, and let the server's user read the agent's files"
                    )),
                };
                *due = Instant::now()
                    + failure
                        .as_ref()
                        .map_or(FENCE_CHECK_EVERY, |_| FAILED_CHECK_EVERY);
                self.failed_fences.send_modify(|all| match failure {
                    Some(why) if all.insert(name.into(), why.clone()).is_none() => {
                        warn!("{FENCE_FAILS}: {why}")
                    }
                    None if all.remove(name).is_some() => {
                        info!("the agent for {name} is responding again")
                    }
                    _ => {}
                });
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Returns whether a real fence may be running. Some power switches allow only one login at a time.
    async fn is_fencing(self: &Arc<Self>) -> bool {
        let looking = self.look(|machine, _| machine.fences_wanted().next().is_some());
        looking.await.unwrap_or(true)
    }
}
