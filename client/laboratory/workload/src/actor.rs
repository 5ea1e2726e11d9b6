//! Injects the faults of a scenario while `dlm workload` runs, and undoes the remaining faults at the end. A scenario
//! is a timed list of actions such as kill, partition and heal. Each action has a type (its `Verb`), and applies to
//! members of the cluster, which are lock servers or filesystem nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use dlm_admin::inspect;
use dlm_admin::nodes::NodeHandle;
use glockwork_runs::{Action, Direction, Event, EventKind, Member, Scenario, Target, Verb};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::injector::Injector;
use crate::shared::{ANSWER_MAX, Shared};
use crate::split::Split;
use crate::trap::Trap;

/// How long a member may take to recover in a rolling restart.
const RECOVERY_MAX: Duration = Duration::from_secs(90);
/// The polling interval.
const POLL_EVERY: Duration = Duration::from_millis(300);

pub(crate) struct Actor {
    shared: Arc<Shared>,
    injector: Injector,
    /// The active faults: the member, and the verb that undoes the fault.
    active_faults: BTreeSet<(Member, &'static str)>,
    /// The two ends of each network link with an active single-link fault, keyed by the index of the action.
    active_links: BTreeMap<usize, [Member; 2]>,
    /// The active split into groups, and the index of its action.
    active_split: Option<(usize, Split)>,
    /// When each of the scenario's actions ended, and which members it affected.
    ended: Vec<(u64, Vec<Member>)>,
    /// When the remaining faults were undone.
    restored_us: u64,
    /// An error message for each failed action.
    failures: Vec<String>,
}

impl Actor {
    pub(crate) const fn new(shared: Arc<Shared>, injector: Injector) -> Self {
        Self {
            shared,
            injector,
            active_faults: BTreeSet::new(),
            active_links: BTreeMap::new(),
            active_split: None,
            ended: Vec::new(),
            restored_us: 0,
            failures: Vec::new(),
        }
    }

    /// Performs the actions in order, each at its scheduled time or as soon as possible afterwards. A fault that begins
    /// late also ends late. Continues after a failure, because later actions may undo faults.
    pub(crate) async fn run(&mut self, scenario: &Scenario) {
        let shared = Arc::clone(&self.shared);
        for (number, action) in scenario.actions.iter().enumerate() {
            let lateness = |&fault: &usize| {
                (self.ended[fault].0).saturating_sub(scenario.actions[fault].at_us)
            };
            let late_us = action.undoes.iter().map(lateness).max().unwrap_or(0);
            sleep_until(shared.at(Duration::from_micros(action.at_us + late_us))).await;
            let acting = self.act(scenario, number);
            let members = match &action.on {
                Some(trigger) => Trap::spring(&shared, trigger).await.during(acting).await,
                None => acting.await,
            };
            self.ended.push((shared.now_us(), members));
        }
    }

    /// Performs one action, and returns the members that it has affected.
    async fn act(&mut self, scenario: &Scenario, number: usize) -> Vec<Member> {
        let action = &scenario.actions[number];
        for &undone in &action.undoes {
            self.heal_link(undone).await;
            if let Some((_, split)) = self.active_split.as_ref().filter(|it| it.0 == undone) {
                self.record(Verb::Heal, &split.minority);
                self.heal_split().await;
            }
        }
        let members = if !action.groups.is_empty() {
            if let Err(why) = self.split(number, &action.groups).await {
                self.fail(action.verb, &"into groups", &why);
            }
            Vec::new()
        } else if let Some(peer) = &action.peer {
            if action.undoes.is_empty()
                && let Err(why) = self.disturb_link(number, action, peer).await
            {
                self.fail(action.verb, &between(&[&action.target, peer]), &why);
            }
            Vec::new()
        } else if action.undoes.is_empty() {
            let resolved = self.resolve(&action.target).await;
            resolved.unwrap_or_else(|why| {
                self.fail(action.verb, &action.target, &why);
                Vec::new()
            })
        } else {
            let undone = action.undoes.iter();
            let undone = undone.flat_map(|&number| self.ended[number].1.clone());
            undone.collect::<BTreeSet<Member>>().into_iter().collect()
        };
        self.perform(action.verb, &members).await;
        members
    }

    /// Returns a message for each failed action, and for the faults in `due` that were not injected or were cut short.
    pub(crate) fn shortfalls(&self, due: Option<&Scenario>) -> Vec<String> {
        let actions = due.map_or(&[][..], |scenario| &scenario.actions);
        let left = actions.get(self.ended.len()..).unwrap_or_default();
        let faults = |of: &[Action]| of.iter().filter(|it| it.undoes.is_empty()).count();
        let mut found = self.failures.clone();
        if let Some(on) = left.first().and_then(|action| action.on.as_ref()) {
            let (node, event) = (&on.node, on.event.name());
            found.push(format!(
                "The run ended while the scenario waited for a {event} on {node}."
            ));
        }
        if faults(left) > 0 {
            found.push(format!(
                "The run ended before {} of the scenario's {} faults were injected; increase --seconds.",
                faults(left),
                faults(actions)
            ));
        }
        for (undo, &number) in left
            .iter()
            .flat_map(|it| it.undoes.iter().map(move |n| (it, n)))
        {
            let Some((began_us, _)) = self.ended.get(number) else {
                continue;
            };
            let Action {
                verb,
                target,
                at_us,
                ..
            } = &actions[number];
            let (planned_us, us) = (
                undo.at_us - at_us,
                self.restored_us.saturating_sub(*began_us),
            );
            // Even a punctual injection takes a moment, which a fault that is planned to end with the run loses.
            if us < planned_us - planned_us / 10 {
                let (lasted, planned) = (ms(us / 1000 * 1000), ms(planned_us));
                found.push(format!(
                    "{verb} {target} lasted {lasted} instead of {planned}, because the run ended; increase --seconds."
                ));
            }
        }
        found
    }

    fn fail(&mut self, verb: Verb, target: &dyn Display, why: &str) {
        let text = format!("{verb} {target} failed: {why}");
        self.failures.push(format!("{text}."));
        (self.shared).record(Event::of_all(self.shared.now_us(), EventKind::Note, text));
    }

    /// Undoes the active faults. Servers come first, because nodes need them to recover.
    pub(crate) async fn restore(&mut self) {
        self.restored_us = self.shared.now_us();
        self.heal_split().await;
        let mut left: Vec<(Member, &str)> = std::mem::take(&mut self.active_faults)
            .into_iter()
            .collect();
        left.sort_by_key(|(member, _)| matches!(member, Member::Node(_)));
        for (member, undo) in left {
            let Some(verb) = UNDOING.into_iter().find(|verb| verb.name() == undo) else {
                continue;
            };
            let handle = self.handle(&member);
            if let Err(why) = self.injector.act(verb, &member, handle).await {
                self.fail(verb, &member, &why);
            }
        }
        for link in std::mem::take(&mut self.active_links).into_values() {
            if let Err(why) = self.injector.act_on_link(Verb::Heal, &link).await {
                self.fail(Verb::Heal, &between(&link), &why);
            }
        }
    }

    /// Cuts all links between the groups.
    async fn split(&mut self, number: usize, groups: &[Vec<Target>]) -> Result<(), String> {
        let is_role = |target: &Target| matches!(target, Target::Leader | Target::Follower);
        let leader = match groups.iter().flatten().any(is_role) {
            true => Some(self.leader().await?),
            false => None,
        };
        let split = Split::of(groups, &self.resolve(&Target::Everything).await?, leader)?;
        let cut = Verb::Cut(Direction::Both);
        self.record_as(
            cut,
            &split.minority,
            "split off, without a majority of servers".into(),
        );
        // Note the fault before injecting it, so that a cancelled, partial injection is undone too.
        let (_, split) = self.active_split.insert((number, split));
        for link in &split.links {
            self.injector.act_on_link(cut, link).await?;
        }
        Ok(())
    }

    async fn heal_split(&mut self) {
        let links = self
            .active_split
            .as_ref()
            .map(|(_, split)| split.links.clone());
        for link in links.unwrap_or_default() {
            if let Err(why) = self.injector.act_on_link(Verb::Heal, &link).await {
                self.fail(Verb::Heal, &between(&link), &why);
            }
        }
        self.active_split = None;
    }

    /// Partitions or slows one network link. The recorded event lists no members, because the evaluation would treat
    /// failures of the listed members as expected.
    async fn disturb_link(
        &mut self,
        number: usize,
        action: &Action,
        peer: &Target,
    ) -> Result<(), String> {
        let link = self.resolve_link(&action.target, peer).await?;
        // Note the fault before injecting it, so that a cancelled, partial injection is undone too.
        self.active_links.insert(number, link.clone());
        self.injector.act_on_link(action.verb, &link).await?;
        let (kind, text) = (action.verb.event(), describe_link(action.verb, &link));
        (self.shared).record(Event::of_all(self.shared.now_us(), kind, text));
        Ok(())
    }

    /// Heals the link on which an action has injected a fault, if any. The event is recorded as a note, because a heal
    /// event without members would mean that all members were healed.
    async fn heal_link(&mut self, number: usize) {
        let Some(link) = self.active_links.get(&number).cloned() else {
            return;
        };
        if let Err(why) = self.injector.act_on_link(Verb::Heal, &link).await {
            return self.fail(Verb::Heal, &between(&link), &why);
        }
        self.active_links.remove(&number);
        let text = describe_link(Verb::Heal, &link);
        (self.shared).record(Event::of_all(self.shared.now_us(), EventKind::Note, text));
    }

    async fn perform(&mut self, verb: Verb, members: &[Member]) {
        let rolling = verb == Verb::RestartRolling;
        // Record the event first: a command takes a while, and its effects show before it exits.
        if !rolling && !members.is_empty() {
            self.record(verb, members);
        }
        for member in members {
            // Query the servers only if necessary: while they are partitioned, each query takes its whole timeout.
            let mut before = None;
            if rolling {
                before = self.session(member).await;
                self.record(verb, std::slice::from_ref(member));
            }
            // Note the fault before injecting it, so that a cancelled, partial injection is undone too.
            if let Some(undone_by) = verb.undone_by() {
                self.active_faults
                    .insert((member.clone(), undone_by.name()));
            }
            let mut done = self.injector.act(verb, member, self.handle(member)).await;
            match done {
                Ok(()) => _ = self.active_faults.remove(&(member.clone(), verb.name())),
                Err(_) => self.retract(verb, member),
            }
            if rolling && done.is_ok() {
                done = self.until_recovered(member, before).await;
            }
            if let Err(why) = done {
                self.fail(verb, member, &why);
                // With one member already down, the next restart could cause a loss of quorum.
                if rolling {
                    return;
                }
            }
        }
    }

    /// Removes a member from the event that was recorded for a failed action, so that the report does not claim that
    /// the action was applied to the member.
    fn retract(&self, verb: Verb, member: &Member) {
        let events = &mut self.shared.state().events;
        let at = events.iter().rposition(|event| event.kind == verb.event());
        let at = at.expect("the action was recorded");
        match member {
            Member::Node(name) => events[at].nodes.retain(|node| node != name),
            Member::Server(number) => events[at].servers.retain(|server| server != number),
        }
        if events[at].nodes.is_empty() && events[at].servers.is_empty() {
            events.remove(at);
        }
    }

    fn record(&self, verb: Verb, members: &[Member]) {
        self.record_as(verb, members, describe(verb));
    }

    fn record_as(&self, verb: Verb, members: &[Member], text: String) {
        let mut event = Event::of_all(self.shared.now_us(), verb.event(), text);
        for member in members {
            match member {
                Member::Node(name) => event.nodes.push(name.clone()),
                Member::Server(number) => event.servers.push(*number),
            }
        }
        self.shared.record(event);
    }

    /// Resolves a target to the members that currently match it.
    async fn resolve(&self, target: &Target) -> Result<Vec<Member>, String> {
        let nodes = || self.shared.config.nodes.iter().cloned().map(Member::Node);
        let servers = || self.injector.servers.keys().copied().map(Member::Server);
        Ok(match target {
            Target::Node(name) => vec![Member::Node(name.clone())],
            Target::Server(number) => vec![Member::Server(*number)],
            Target::Nodes => nodes().collect(),
            Target::Servers => servers().collect(),
            Target::Everything => servers().chain(nodes()).collect(),
            Target::Leader => vec![Member::Server(self.leader().await?)],
            Target::Follower => {
                let follower = self.followers().await?.into_iter().next();
                vec![follower.ok_or("the cluster has no follower")?]
            }
        })
    }

    /// Resolves the ends of a link to two different members.
    async fn resolve_link(&self, target: &Target, peer: &Target) -> Result<[Member; 2], String> {
        let mut choices = Vec::new();
        for end in [target, peer] {
            choices.push(match end {
                Target::Follower => self.followers().await?,
                _ => self.resolve(end).await?,
            });
        }
        let link = choices[0].iter().find_map(|one| {
            let other = choices[1].iter().find(|&other| other != one)?;
            Some([one.clone(), other.clone()])
        });
        link.ok_or_else(|| "both ends are the same server".into())
    }

    async fn followers(&self) -> Result<Vec<Member>, String> {
        let leader = self.leader().await?;
        let all = self.injector.servers.keys().copied();
        Ok(all
            .filter(|&number| number != leader)
            .map(Member::Server)
            .collect())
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
            sleep(POLL_EVERY).await;
        }
    }

    /// Returns the member's handle if it is a node.
    fn handle(&self, member: &Member) -> Option<NodeHandle> {
        let Member::Node(name) = member else {
            return None;
        };
        let index = self
            .shared
            .config
            .nodes
            .iter()
            .position(|node| node == name)?;
        Some(self.shared.state().handles[index].0.clone())
    }

    async fn session(&self, member: &Member) -> Option<u64> {
        let Member::Node(name) = member else {
            return None;
        };
        Some(self.shared.live_node(name).await?.session)
    }

    /// Waits until a restarted member has rejoined. A node needs a new session. A server needs to be the master of some
    /// slots (shards of the lock table), and all other slots must be served too.
    async fn until_recovered(&self, member: &Member, before: Option<u64>) -> Result<(), String> {
        let until = Instant::now() + RECOVERY_MAX;
        loop {
            sleep(POLL_EVERY).await;
            let has_recovered = match member {
                Member::Node(_) => self
                    .session(member)
                    .await
                    .is_some_and(|now| Some(now) != before),
                Member::Server(number) => self.serves(*number).await,
            };
            if has_recovered {
                return Ok(());
            }
            if Instant::now() >= until {
                let most = RECOVERY_MAX.as_secs();
                return Err(format!(
                    "{member} has not recovered {most} s after its restart"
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

fn ms(us: u64) -> String {
    format!("{} ms", us as f64 / 1e3)
}

fn between([one, other]: &[impl Display; 2]) -> String {
    format!("{one} <-> {other}")
}

fn describe_link(verb: Verb, link @ [target, peer]: &[Member; 2]) -> String {
    let (direction, effect) = match verb {
        Verb::Cut(direction) => (direction, "cut".into()),
        Verb::Slow {
            direction,
            delay_us,
        } => (direction, format!("{} late", ms(delay_us))),
        _ => (Direction::Both, "healed".into()),
    };
    match direction {
        Direction::Both => format!("{}: {effect}", between(link)),
        Direction::From => format!("{target} -> {peer}: {effect}"),
        Direction::To => format!("{peer} -> {target}: {effect}"),
    }
}

/// Describes an event without naming its members.
fn describe(verb: Verb) -> String {
    match verb {
        Verb::Cut(direction) => match direction.name() {
            None => "disconnected".into(),
            Some(way) => format!("disconnected, only traffic {way} it"),
        },
        Verb::Slow { delay_us, .. } => format!("its traffic is delayed by {}", ms(delay_us)),
        Verb::Heal => "its links are restored".into(),
        Verb::Kill => "its process is killed".into(),
        Verb::Restart | Verb::RestartRolling => "it is started again".into(),
        Verb::Pause => "its process is paused".into(),
        Verb::Resume => "its process resumes".into(),
        Verb::StallStore => "its storage hangs".into(),
        Verb::SlowStore { delay_us } => format!("its storage is delayed by {}", ms(delay_us)),
        Verb::FailStore => "its storage fails".into(),
        Verb::ReleaseStore => "its storage works again".into(),
    }
}
