//! Decides whether an injected fault explains a node's errors or its lost session. Such an error is *excused*: it does
//! not make the workload run fail.
//!
//! There are two valid explanations. Either a fault was injected into the node itself, or faults on the lock servers
//! left them without a quorum, so that no lease could be renewed. A [`Trouble`] is the period during which one fault
//! was active on one node or server.
//!
//! A session can end shortly after the fault that caused it was undone. For example:
//!
//! 1. A node is disconnected, and cannot renew its lease.
//! 2. The node is reconnected just before the lease expires.
//! 3. The lease expires before the node's next renewal reaches the leader.
//!
//! So a fault also explains a lost session for a grace period after it was undone (`aftermath_us`).

use std::cmp::Reverse;

use crate::config::Config;
use crate::event::{Event, EventKind};
use crate::node::NodeRun;
use crate::run::Run;
use crate::trouble::{Member, Trouble, troubles};

/// The faults injected during a run, and their targets.
pub(crate) struct Excuses<'r> {
    config: &'r Config,
    events: &'r [Event],
    nodes: &'r [NodeRun],
    troubles: Vec<Trouble>,
}

/// The earliest time at which a session may have ended, and the time at which its end was observed.
type LossPeriod = (u64, u64);

impl<'r> Excuses<'r> {
    pub(super) fn of(run: &'r Run) -> Self {
        Self {
            nodes: &run.nodes,
            ..Self::of_events(&run.config, &run.events)
        }
    }

    /// Collects the faults of a run in which the nodes report no progress.
    pub(crate) fn of_events(config: &'r Config, events: &'r [Event]) -> Self {
        Self {
            config,
            events,
            nodes: &[],
            troubles: troubles(events),
        }
    }

    /// Returns whether the node's storage was made to fail at that time.
    pub(crate) fn has_store_failure(&self, node: &str, at_us: u64) -> bool {
        let mut failures = self
            .faults_of(node)
            .filter(|one| one.kind == EventKind::FailStore);
        failures.any(|one| (one.from_us..=one.to_us.unwrap_or(u64::MAX)).contains(&at_us))
    }

    /// Returns when a fault of any node or server was last undone, up to `until_us`.
    pub(crate) fn last_undone_us(&self, until_us: u64) -> Option<u64> {
        let ends = self.troubles.iter().filter_map(|one| one.to_us);
        ends.filter(|&to_us| to_us <= until_us).max()
    }

    /// Returns whether the node had a fault injected, or lost a session because the servers had no majority.
    pub(super) fn is_affected(&self, node: &str) -> bool {
        let mut losses = self.events.iter().filter(|event| is_loss(event, node));
        self.faults_of(node).next().is_some()
            || losses.any(|event| self.had_no_majority(self.loss_period(node, event.at_us)))
    }

    /// Returns whether an injected fault explains the loss of the node's session that was observed at `observed_us`.
    pub(crate) fn explains_session_loss(&self, node: &str, observed_us: u64) -> bool {
        let lost = self.loss_period(node, observed_us);
        let mut faults = self.faults_of(node).filter(|one| ends_sessions(one.kind));
        faults.any(|one| self.overlaps_loss(one.from_us, one.to_us, lost))
            || self.had_no_majority(lost)
    }

    /// Returns the period in which a session ended, given that its end was observed at `observed_us`. The period begins
    /// at the node's last report, because the end may be observed only when the node returns with a new session.
    fn loss_period(&self, node: &str, observed_us: u64) -> LossPeriod {
        let nodes = self.nodes.iter().filter(|one| one.name == node);
        let lives = nodes.flat_map(|one| &one.lives);
        let lost = lives.filter(|life| life.lost.is_some() && life.to_us <= observed_us);
        let last_report_us = lost.map(|life| life.to_us).max();
        (last_report_us.unwrap_or(observed_us), observed_us)
    }

    /// Returns whether a fault of the node that was never undone prevents it from rejoining.
    pub(crate) fn prevents_rejoin(&self, node: &str) -> bool {
        let mut faults = self.faults_of(node);
        faults.any(|one| one.to_us.is_none() && ends_sessions(one.kind))
    }

    fn faults_of<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a Trouble> {
        let is_it = move |member: &Member| matches!(member, Member::Node(name) if name == node);
        self.troubles.iter().filter(move |one| is_it(&one.member))
    }

    /// Returns whether a fault from `from_us` to `to_us`, plus its aftermath, overlaps the period of a loss.
    fn overlaps_loss(
        &self,
        from_us: u64,
        to_us: Option<u64>,
        (last_report_us, observed_us): LossPeriod,
    ) -> bool {
        let aftermath_us = self.config.bounds.aftermath_us;
        let over_us = to_us.map_or(u64::MAX, |to_us| to_us.saturating_add(aftermath_us));
        from_us <= observed_us && last_report_us <= over_us
    }

    /// Returns whether the servers had no majority during the period of the loss, or shortly before it.
    fn had_no_majority(&self, lost: LossPeriod) -> bool {
        let down: Vec<&Trouble> = self.troubles.iter().filter(|one| is_down(one)).collect();
        // The number of servers that are down grows only when a fault begins, so check only those times.
        let mut times = down.iter().map(|last| last.from_us);
        times.any(|from_us| {
            let majority_returns = self.majority_returns(&down, from_us);
            majority_returns.is_some_and(|to_us| self.overlaps_loss(from_us, to_us, lost))
        })
    }

    /// Returns when the majority is restored, if there is none at `at_us`. `Some(None)` means that it is never
    /// restored.
    fn majority_returns(&self, down: &[&Trouble], at_us: u64) -> Option<Option<u64>> {
        let is_active =
            |one: &&&Trouble| one.from_us <= at_us && one.to_us.is_none_or(|to_us| to_us >= at_us);
        let ends = down.iter().filter(is_active);
        let ends = ends.map(|one| (&one.member, one.to_us.unwrap_or(u64::MAX)));
        let mut ends: Vec<(&Member, u64)> = ends.collect();
        // Keep only the latest end for each member.
        ends.sort_by_key(|&(member, to_us)| (member, Reverse(to_us)));
        ends.dedup_by_key(|(member, _)| *member);
        ends.sort_by_key(|&(_, to_us)| Reverse(to_us));
        // With this many servers down, the rest are no majority: two of three, or two of four.
        let blocking_count = self.config.servers.div_ceil(2).max(1);
        let (_, to_us) = ends.get(blocking_count - 1)?;
        Some(Some(*to_us).filter(|&to_us| to_us < u64::MAX))
    }
}

fn is_loss(event: &Event, node: &str) -> bool {
    event.kind == EventKind::LostSession && event.nodes.iter().any(|name| name == node)
}

/// Returns whether this kind of fault may end a node's session. A fault that only slows the node must not.
const fn ends_sessions(kind: EventKind) -> bool {
    kind.hurts() && !matches!(kind, EventKind::Slow | EventKind::SlowStore)
}

fn is_down(trouble: &Trouble) -> bool {
    matches!(trouble.member, Member::Server(_)) && ends_sessions(trouble.kind)
}
