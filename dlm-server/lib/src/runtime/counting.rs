//! Updates the Prometheus [`Metrics`] from the lock server's event loop. A *slot* is a shard of the lock table. On its
//! master (server) it is in a *phase*: serving, or a transitional one such as recovering after a failover.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::cluster::SessionPhase;
use dlm_core::link::{Done, Event, FromServer, OperationKind, ToServer};
use dlm_core::recovery::PhaseName;
use dlm_core::{Epoch, LogIndex, SlotId, Status, Tick};

use crate::machine::{Notice, Output, ServerMachine};
use crate::metrics::Metrics;
use crate::replica::Role;

/// The metrics, and the state seen at their last update.
#[derive(Debug)]
pub(super) struct MetricsUpdater {
    metrics: Metrics,
    applied: LogIndex,
    proposed: u64,
    /// The phase of each of this server's slots, and when that phase began.
    phases: BTreeMap<(SlotId, Epoch), (PhaseName, Tick)>,
    /// Whether any slot is in a transitional phase, which can end without a log entry.
    in_transition: bool,
}

impl MetricsUpdater {
    pub(super) fn new(metrics: Metrics) -> Self {
        Self {
            metrics,
            applied: LogIndex(0),
            proposed: 0,
            phases: BTreeMap::new(),
            in_transition: false,
        }
    }

    /// Counts a session's frame and its operations.
    pub(super) fn frame(&self, messages: &[ToServer]) {
        self.metrics.frames.received.inc();
        let locks = &self.metrics.locks;
        let [mut requests, mut conversions, mut unlocks] = [0; 3];
        for message in messages {
            match message {
                ToServer::Operation { kind, .. } => match kind {
                    OperationKind::Request { .. } => requests += 1,
                    OperationKind::Convert { .. } => conversions += 1,
                    OperationKind::Unlock { .. } => unlocks += 1,
                    OperationKind::Cancel { .. } => {
                        locks.cancellations.inc();
                    }
                },
                ToServer::Everywhere { .. } => {
                    locks.everywhere.inc();
                }
                ToServer::Hello(_)
                | ToServer::Claims { .. }
                | ToServer::Unreadable { .. }
                | ToServer::Acknowledge { .. } => {}
            }
        }
        locks.requests.inc_by(requests);
        locks.conversions.inc_by(conversions);
        locks.unlocks.inc_by(unlocks);
    }

    /// Counts the outputs that the loop is about to carry out.
    pub(super) fn outputs(&self, outputs: &[Output]) {
        let mut grants = 0;
        for output in outputs {
            match output {
                Output::Persist(write) => {
                    self.metrics.log.disk_writes.inc();
                    if write.sync {
                        self.metrics.log.disk_syncs.inc();
                    }
                }
                Output::StreamSend {
                    message: FromServer::Event { event, .. },
                    ..
                } => {
                    let granted = |done: &Done| done.status == Status::Granted;
                    grants += u64::from(matches!(event, Event::Done(done) if granted(done)));
                }
                Output::Log(Notice::LeaseRanOut) => {
                    self.metrics.log.false_failovers.inc();
                }
                Output::Log(Notice::Evicts { .. }) => {
                    self.metrics.sessions.evictions.inc();
                }
                _ => {}
            }
        }
        self.metrics.locks.grants.inc_by(grants);
    }

    /// Updates the metrics of the log and the slots. Call it after each tick.
    pub(super) fn tick(&mut self, machine: &ServerMachine, now: Tick) {
        let log = &self.metrics.log;
        let applied = machine.state().applied();
        let in_transition = self.in_transition || applied != self.applied;
        log.applied.inc_by(applied.0.saturating_sub(self.applied.0));
        self.applied = applied;
        log.proposed.inc_by(machine.proposed() - self.proposed);
        self.proposed = machine.proposed();
        let (role, term, _) = machine.replica().role();
        log.leader.set(i64::from(role == Role::Leader));
        log.term.set(i64::try_from(term).unwrap_or(i64::MAX));
        if in_transition {
            self.slots(machine, now);
        }
    }

    fn slots(&mut self, machine: &ServerMachine, now: Tick) {
        self.in_transition = false;
        let mut masters = 0;
        for master in machine.masters() {
            masters += 1;
            let (key, phase) = ((master.slot(), master.epoch()), master.phase());
            self.in_transition |= phase != PhaseName::Serving;
            let known = self.phases.entry(key).or_insert((phase, now));
            if known.0 == phase {
                continue;
            }
            let (was, since) = std::mem::replace(known, (phase, now));
            if phase == PhaseName::Serving {
                match was {
                    PhaseName::Recovering => {
                        let seconds = now.since(since) as f64 / 1e6;
                        self.metrics.slots.recoveries.observe(seconds);
                    }
                    PhaseName::Arriving => {
                        self.metrics.slots.moves.inc();
                    }
                    _ => {}
                }
            }
        }
        if self.phases.len() > masters {
            let current = machine
                .masters()
                .map(|master| (master.slot(), master.epoch()));
            let current: BTreeSet<_> = current.collect();
            self.phases.retain(|key, _| current.contains(key));
        }
    }

    /// Recomputes the gauges of slots, waiters and sessions. Call it periodically.
    pub(super) fn sweep(&mut self, machine: &ServerMachine, now: Tick) {
        self.slots(machine, now);
        let slots = &self.metrics.slots;
        let in_phase = |name: PhaseName| {
            let these = self.phases.values().filter(|(phase, _)| *phase == name);
            these.count() as i64
        };
        slots.recovering.set(in_phase(PhaseName::Recovering));
        slots.arriving.set(in_phase(PhaseName::Arriving));
        let can_grant = i64::from(machine.holds_lease(now));
        slots.serving.set(can_grant * in_phase(PhaseName::Serving));
        slots.leaving.set(in_phase(PhaseName::Leaving));
        slots.broken.set(in_phase(PhaseName::Broken));
        let waiting: usize = machine
            .masters()
            .map(|master| master.table().waiting())
            .sum();
        let waiting = waiting + machine.delayed_trylocks().count();
        self.metrics.locks.waiting.set(waiting as i64);
        let sessions = machine.state().sessions().values();
        let (mut live, mut dead, mut blocked) = (0, 0, 0);
        for session in sessions {
            match session.phase {
                SessionPhase::Live => live += 1,
                SessionPhase::Dead { .. } => blocked += 1,
                SessionPhase::Fenced { .. } => dead += 1,
            }
        }
        self.metrics.sessions.live.set(live);
        self.metrics.sessions.dead.set(dead);
        self.metrics.sessions.blocked.set(blocked);
    }
}
