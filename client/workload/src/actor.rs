//! Injects the faults of a scenario (a timed list of actions such as kill, partition and heal) while `dlm workload`
//! runs, and undoes the remaining faults at the end. A member (`Who`) is a lock server or a filesystem node. A verb is
//! the kind of an action.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dlm_admin::inspect;
use dlm_admin::nodes::NodeHandle;
use glockwork_runs::{Action, Event, Member as Who, Scenario, Target, Verb};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::error::WorkloadError;
use crate::injector::Injector;
use crate::shared::{ANSWER_MAX, Shared};

/// How long a member may take to recover in a rolling restart.
const RECOVERY_MAX: Duration = Duration::from_secs(90);
/// The polling interval.
const LOOK_EVERY: Duration = Duration::from_millis(300);

pub(crate) struct Actor {
    shared: Arc<Shared>,
    injector: Injector,
    /// The active faults: the member, and the verb that undoes the fault.
    outstanding: BTreeSet<(Who, &'static str)>,
}

impl Actor {
    pub(crate) const fn new(shared: Arc<Shared>, injector: Injector) -> Self {
        Self {
            shared,
            injector,
            outstanding: BTreeSet::new(),
        }
    }

    /// Performs each action at its time.
    pub(crate) async fn act(&mut self, scenario: &Scenario) -> Result<(), WorkloadError> {
        let mut chosen: Vec<Vec<Who>> = Vec::new();
        for action in &scenario.actions {
            sleep_until(self.shared.at(Duration::from_micros(action.at_us))).await;
            let failed = |why| WorkloadError::Action {
                what: format!("{} {}", action.verb, action.target),
                why,
            };
            let whom = if action.undoes.is_empty() {
                self.choose(&action.target).await.map_err(failed)?
            } else {
                let undone = action
                    .undoes
                    .iter()
                    .flat_map(|&number| chosen[number].clone());
                undone.collect::<BTreeSet<Who>>().into_iter().collect()
            };
            self.perform(action, &whom).await.map_err(failed)?;
            chosen.push(whom);
        }
        Ok(())
    }

    /// Undoes the active faults. Servers come first, because nodes need them to recover.
    pub(crate) async fn restore(&mut self) {
        let mut left: Vec<(Who, &str)> =
            std::mem::take(&mut self.outstanding).into_iter().collect();
        left.sort_by_key(|(who, _)| matches!(who, Who::Node(_)));
        for (who, undo) in left {
            let Some(verb) = UNDOING.into_iter().find(|verb| verb.name() == undo) else {
                continue;
            };
            let handle = self.handle(&who);
            if let Err(why) = self.injector.act(verb, &who, handle).await {
                self.shared
                    .display
                    .print(&format!("cannot undo the fault of {who}: {undo}: {why}"));
            }
        }
    }

    async fn perform(&mut self, action: &Action, whom: &[Who]) -> Result<(), String> {
        let verb = action.verb;
        let rolling = verb == Verb::RestartRolling;
        // Record the event first: a command takes a while, and its effects show before it exits.
        if !rolling {
            self.record(verb, whom);
        }
        for who in whom {
            let before = self.session(who).await;
            if rolling {
                self.record(verb, std::slice::from_ref(who));
            }
            // Note the fault before injecting it, so that a cancelled, partial injection is undone too.
            if let Some(undone_by) = verb.undone_by() {
                self.outstanding.insert((who.clone(), undone_by.name()));
            }
            self.injector.act(verb, who, self.handle(who)).await?;
            self.outstanding.remove(&(who.clone(), verb.name()));
            if rolling {
                self.until_recovered(who, before).await?;
            }
        }
        Ok(())
    }

    fn record(&self, verb: Verb, whom: &[Who]) {
        let mut event = Event::of_all(self.shared.now_us(), verb.event(), describe(verb));
        for who in whom {
            match who {
                Who::Node(name) => event.nodes.push(name.clone()),
                Who::Server(number) => event.servers.push(*number),
            }
        }
        self.shared.record(event);
    }

    /// Resolves a target to the members that currently match it.
    async fn choose(&self, target: &Target) -> Result<Vec<Who>, String> {
        let nodes = || self.shared.config.nodes.iter().cloned().map(Who::Node);
        let servers = || self.injector.servers.keys().copied().map(Who::Server);
        Ok(match target {
            Target::Node(name) => vec![Who::Node(name.clone())],
            Target::Server(number) => vec![Who::Server(*number)],
            Target::Nodes => nodes().collect(),
            Target::Servers => servers().collect(),
            Target::Everything => servers().chain(nodes()).collect(),
            Target::Leader => vec![Who::Server(self.leader().await?)],
            Target::Follower => {
                let leader = self.leader().await?;
                let follower = self
                    .injector
                    .servers
                    .keys()
                    .find(|&&number| number != leader);
                vec![Who::Server(*follower.ok_or("the cluster has no follower")?)]
            }
        })
    }

    async fn leader(&self) -> Result<u64, String> {
        let until = Instant::now() + ANSWER_MAX;
        loop {
            let asked = timeout(ANSWER_MAX, inspect::cluster(&self.shared.servers)).await;
            if let Ok(Ok(status)) = asked
                && let Some(leader) = status.leader
            {
                return Ok(leader);
            }
            if Instant::now() >= until {
                return Err("no server knows of a leader".into());
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Returns the member's handle if it is a node.
    fn handle(&self, who: &Who) -> Option<NodeHandle> {
        let Who::Node(name) = who else { return None };
        let index = self
            .shared
            .config
            .nodes
            .iter()
            .position(|node| node == name)?;
        Some(self.shared.state().handles[index].0.clone())
    }

    async fn session(&self, who: &Who) -> Option<u64> {
        let Who::Node(name) = who else { return None };
        Some(self.shared.live_node(name).await?.session)
    }

    /// Waits until a restarted member has rejoined. A node needs a new session. A server needs to be the master of some
    /// slots (shards of the lock table), and all other slots must be served too.
    async fn until_recovered(&self, who: &Who, before: Option<u64>) -> Result<(), String> {
        let until = Instant::now() + RECOVERY_MAX;
        loop {
            sleep(LOOK_EVERY).await;
            let well = match who {
                Who::Node(_) => self
                    .session(who)
                    .await
                    .is_some_and(|now| Some(now) != before),
                Who::Server(number) => self.serves(*number).await,
            };
            if well {
                return Ok(());
            }
            if Instant::now() >= until {
                let most = RECOVERY_MAX.as_secs();
                return Err(format!(
                    "{who} has not recovered {most} s after its restart"
                ));
            }
        }
    }

    async fn serves(&self, number: u64) -> bool {
        let asked = timeout(ANSWER_MAX, inspect::cluster(&self.shared.servers)).await;
        let Ok(Ok(status)) = asked else { return false };
        let slots = &status.slots;
        let all = slots.recovering + slots.moving + slots.masterless == 0;
        let own = status.servers.iter().find(|server| server.server == number);
        all && own.is_some_and(|server| server.incarnation.is_some() && server.slots > 0)
    }
}

/// The verbs that undo a fault.
const UNDOING: [Verb; 4] = [Verb::Restart, Verb::Resume, Verb::Heal, Verb::ReleaseStore];

/// Describes an event without naming its members.
fn describe(verb: Verb) -> String {
    let ms = |us: u64| format!("{} ms", us as f64 / 1e3);
    match verb {
        Verb::Cut(direction) => match direction.name() {
            None => "cut off".into(),
            Some(way) => format!("cut off, {way} it only"),
        },
        Verb::Slow { delay_us, .. } => format!("its links take {} longer", ms(delay_us)),
        Verb::Heal => "its links are restored".into(),
        Verb::Kill => "its process is killed".into(),
        Verb::Restart | Verb::RestartRolling => "it is started again".into(),
        Verb::Pause => "its process is paused".into(),
        Verb::Resume => "its process resumes".into(),
        Verb::StallStore => "its storage hangs".into(),
        Verb::SlowStore { delay_us } => format!("its storage takes {} longer", ms(delay_us)),
        Verb::FailStore => "its storage fails".into(),
        Verb::ReleaseStore => "its storage works again".into(),
    }
}
