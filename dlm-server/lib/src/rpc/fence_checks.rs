//! Checks this server's fencing configuration before a fence is needed. Unlike `try-fence`, these checks run in the
//! server itself. They therefore have the same user and sandbox as a real fence, and know the sessions' names.
//!
//! Only the leader logs in to the fence devices, because servers would otherwise collide at a device that allows one
//! login. `fence/checks.rs` decides when. The other servers check only their tables. A table that refers to the wrong
//! machine is recorded as *distrusted* in the Raft log, because no later leader can detect that once the host is dead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dlm_core::ServerId;
use glockwork_proto::internal::FENCE_FAILS;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::context::ServiceContext;
use crate::fence::checks::{Checks, Finding, Leases};
use crate::fence::servers::Servers;
use crate::fence::{Fencer, Machine, reports_running_host_off};
use crate::inspect::Look;

/// How often a server looks at the cluster's state, normally and while it watches for renewals of leases or runs a check.
const LOOK_EVERY: Duration = Duration::from_secs(2);
const CLOSE_LOOK_EVERY: Duration = Duration::from_millis(250);

/// The maximum number of sessions that a server lists as matching no `[[fence]]` table.
const UNMATCHED_MAX: usize = 16;

/// What the checks need to know about the cluster.
#[derive(Default)]
struct Situation {
    leader: Option<ServerId>,
    /// Whether a real fence may be running.
    is_fencing: bool,
    /// The leases of the sessions that may write, by the position of their host's table. Only the leader knows them.
    leases: BTreeMap<usize, Leases>,
    distrusted: BTreeSet<String>,
}

fn agent_says(machine: &Machine, why: &str) -> String {
    format!(
        "the agent for {} says \"{why}\"; correct its table, and let the server's user read the agent's files",
        machine.name()
    )
}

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
            let names = BTreeSet::from_iter(writers.map(|(_, it)| it.name.to_string()));
            (names, state.distrusted().clone())
        });
        let (names, distrusted) = names.await.unwrap_or_default();
        let unmatched = names
            .iter()
            .filter_map(|name| fencer.machine_of(name).err())
            .take(UNMATCHED_MAX);
        let command = fencer.command().filter(|it| !it.can_start());
        let command = command.map(|it| {
            format!("the server cannot start {it}; install it, and let the server's user run it")
        });
        let failed = Vec::from_iter(self.failed_fences.borrow().values().cloned());
        let agents = fencer.machines().filter(|it| !it.can_start()).map(|it| {
            format!(
                "the server cannot start the agent for {}; let the server's user run it",
                it.name()
            )
        });
        let distrusted = fencer
            .machines()
            .filter(|it| distrusted.contains(it.name()))
            .map(|it| reports_running_host_off(it.name()));
        let all = unmatched
            .chain(command)
            .chain(agents)
            .chain(failed)
            .chain(distrusted);
        all.map(|why| format!("{FENCE_FAILS}: {why}")).collect()
    }

    /// Runs the checks. Never returns.
    pub(crate) async fn check_fences(self: Arc<Self>, fencer: Arc<Fencer>) {
        let machines = Vec::from_iter(fencer.machines());
        let checked = machines
            .iter()
            .enumerate()
            .filter(|(_, it)| it.is_checked());
        let checked = BTreeMap::from_iter(checked);
        if checked.is_empty() {
            return std::future::pending().await;
        }
        let mut checks = Checks::new(checked.iter().map(|(&at, it)| (at, it.account())));
        // A follower shows only the mistakes in its tables, because it cannot keep the results of queries current.
        let (mut mistakes, mut failures) = (BTreeMap::new(), BTreeMap::new());
        for (&at, machine) in &checked {
            let mistake = fencer.mistake_in(machine).await;
            mistakes.extend(mistake.map(|why| (at, agent_says(machine, &why))));
        }
        let began = Instant::now();
        loop {
            let situation = self.situation(&fencer).await;
            if situation.leader != Some(self.server) {
                checks.leadership_ended();
                self.show_failures(&machines, &mistakes);
                sleep(LOOK_EVERY).await;
                continue;
            }
            self.show_failures(&machines, &failures);
            let is_distrusted = |at: usize| situation.distrusted.contains(machines[at].name());
            checks.observe(&situation.leases, is_distrusted);
            let Some(at) = checks
                .next(began.elapsed())
                .filter(|_| !situation.is_fencing)
            else {
                sleep(if checks.watches_leases() {
                    CLOSE_LOOK_EVERY
                } else {
                    LOOK_EVERY
                })
                .await;
                continue;
            };
            let result = tokio::select! {
                result = fencer.check(machines[at]) => result,
                () = self.until_another_server_leads(&fencer) => None,
            };
            let Some(result) = result else {
                sleep(LOOK_EVERY).await;
                continue;
            };
            let leases = situation.leases.get(&at).cloned().unwrap_or_default();
            let finding = checks.finished(began.elapsed(), at, &leases, result);
            self.update_distrusted(machines[at].name(), is_distrusted(at), &finding)
                .await;
            match finding {
                Finding::Failed(why) => _ = failures.insert(at, agent_says(machines[at], &why)),
                _ => _ = (failures.remove(&at), mistakes.remove(&at)),
            }
        }
    }

    async fn situation(self: &Arc<Self>, fencer: &Fencer) -> Situation {
        let looking = self.look(|machine, now| {
            let state = machine.state();
            let writers = machine
                .leases(now)
                .sessions
                .into_iter()
                .filter_map(|(id, left_us)| {
                    let session = state.sessions().get(&id)?;
                    let writes = session.is_live() && Fencer::may_write(state, id);
                    writes.then(|| (session.name.clone(), id, left_us))
                });
            let is_fencing = machine.fences_wanted().next().is_some();
            let distrusted = state.distrusted().clone();
            (
                machine.leader(),
                is_fencing,
                Vec::from_iter(writers),
                distrusted,
            )
        });
        let Ok((leader, is_fencing, writers, distrusted)) = looking.await else {
            return Situation::default();
        };
        let mut leases = BTreeMap::<usize, Leases>::new();
        for (name, session, left_us) in writers {
            if let Ok(Some(at)) = fencer.machine_of(name.as_str()) {
                leases.entry(at).or_default().insert(session, left_us);
            }
        }
        Situation {
            leader,
            is_fencing,
            leases,
            distrusted,
        }
    }

    /// Returns when this server has lost the leadership. The new leader may need the device for a fence.
    async fn until_another_server_leads(self: &Arc<Self>, fencer: &Fencer) {
        while self.situation(fencer).await.leader == Some(self.server) {
            sleep(CLOSE_LOOK_EVERY).await;
        }
    }

    /// Replaces the failures that the status shows, and logs the changes.
    fn show_failures(&self, machines: &[&Machine], failures: &BTreeMap<usize, String>) {
        let named = failures
            .iter()
            .map(|(&at, why)| (machines[at].name().to_owned(), why.clone()));
        let new = BTreeMap::from_iter(named);
        let old = self.failed_fences.send_replace(new.clone());
        for (_, why) in new.iter().filter(|(name, _)| !old.contains_key(*name)) {
            warn!("{FENCE_FAILS}: {why}");
        }
    }

    async fn update_distrusted(
        self: &Arc<Self>,
        name: &str,
        was_distrusted: bool,
        finding: &Finding,
    ) {
        match finding {
            // Each check repeats the entry, for a server that ran version 0.1.4 when it applied an earlier one.
            Finding::WrongMachine => {
                self.set_distrusted(name, true).await;
                if !was_distrusted {
                    warn!("{FENCE_FAILS}: {}", reports_running_host_off(name));
                }
            }
            Finding::On if was_distrusted => {
                self.set_distrusted(name, false).await;
                info!("the agent for {name} reports it as on again");
            }
            _ => {}
        }
    }
}
