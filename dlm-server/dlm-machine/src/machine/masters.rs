//! Routes lock operations to this server's masters, and the masters' outputs to the sessions.
//!
//! A *slot* is a shard of the resources. A *master* holds a slot's lock table for one *epoch*, and the epoch increases
//! whenever the slot is reassigned. A new master either receives a copy of the table (an *image*) from the previous
//! master, or rebuilds the table from the locks that the sessions report (their *claims*).
//!
//! The server may grant locks only while it has a lease from the Raft leader. Without the lease, work waits
//! (`backlog.rs`). Trylocks (`NOQUEUE` operations) must not wait, so they fail immediately, which is safe because a
//! failure changes no lock. If a step ran while the lease was valid, its outputs may still be sent after the lease has
//! expired.
//!
//! **A table from an earlier epoch of its slot is dropped**, so a master is identified by both slot and epoch (a
//! `Key`). Work for an epoch that has no master on this server gets the reply `NotMaster`. The exception is work for a
//! later epoch than this server knows. In that case the client is ahead of the server, and the work waits until the
//! server has applied more of the log.

use std::collections::BTreeSet;
use std::sync::Arc;

use dlm_core::cluster::{Death, Origin};
use dlm_core::link::{BulkOperation, Done, Event, OperationKind};
use dlm_core::operation::{Action, Operation};
use dlm_core::recovery::{
    Claim, ClaimedState, Config, EvictReason, PhaseName, SlotInput, SlotMaster, SlotOutput,
};
use dlm_core::{OpId, SessionId, SlotId, Status, StatusFlags};
use glockwork_proto::events::EventKind;

use super::ServerMachine;
use super::backup::StandIns;
use super::config::HELD_BACK_MAX;
use super::master_state::{Arrival, Cause, Mastered, WaitReason, Work};
use super::message::{Notice, Output};
use super::per_slot::Key;
use super::recording::record;
use super::reply_cache::ReplyCache;
use super::trylocks::mark_if_recovering;
use crate::history;

impl ServerMachine {
    /// Passes work on to its master, or blocks it until this server has applied enough of the log.
    #[inline]
    pub(super) fn route(&mut self, key: Key, work: Work, out: &mut Vec<Output>) {
        if key.1 > self.state.slot(key.0).epoch {
            self.block(WaitReason::Epoch, key, work);
        } else if !self.lease.holds(self.now)
            && let Work::Operation(operation) = &work
            && let Some(done) = self.try_fails(key, operation)
        {
            self.notify(operation.session, Some(key), Event::Done(done), out);
        } else if let Some(session) = self.lacks_lockspace(key, &work) {
            self.block(WaitReason::Lockspace(session), key, work);
        } else {
            self.submit(key, work, out);
        }
    }

    /// Returns the failure for a trylock (a `NOQUEUE` operation) that arrives while the server has no lease. Returns
    /// `None` if the trylock has to wait instead, which happens in two cases. A previous master may already have
    /// granted it, so that reporting a failure would be wrong. Or the reply needs the lock's current mode, and the
    /// table does not have it.
    fn try_fails(&self, key: Key, operation: &Operation) -> Option<Done> {
        let Operation { session, op, .. } = *operation;
        let kind = operation.as_try()?;
        let Mastered {
            master, replies, ..
        } = self.masters.all.get(&key)?;
        if master.phase() != PhaseName::Serving || replies.lookup(session, op).is_some() {
            return None;
        }
        let held = match *kind {
            OperationKind::Convert { lock, .. } => Some(master.table().held(session, lock)?),
            _ => None,
        };
        Some(Done {
            flags: StatusFlags::RECOVERING,
            ..Done::plain(op, kind.lock(), Status::TryFailed, held)
        })
    }

    pub(super) fn do_work(&mut self, key: Key, work: Work, out: &mut Vec<Output>) {
        match work {
            Work::Operation(operation) => self.operate(key, operation, out),
            Work::Claims {
                session,
                claims,
                done,
            } => self.claim(key, session, claims, done, out),
            Work::Image(chunk) => self.step_master(key, SlotInput::Image(chunk), out),
            Work::Purge(order) => self.start_purge(key, order, out),
            Work::Leave(departure) => self.leave(key, departure, out),
        }
    }

    fn operate(&mut self, key: Key, operation: Operation, out: &mut Vec<Output>) {
        let Operation { session, op, .. } = operation;
        // A session that is not live in the applied state gets nothing.
        if !self.is_live(session) {
            return;
        }
        if self.needs.any_silent() {
            self.note_try(key, &operation);
        }
        let Some(mastered) = self.masters.all.get_mut(&key) else {
            return self.not_master(key, session, Some(op), out);
        };
        if self.backups.is_used && mastered.stand_ins.has(session) {
            return self.block(WaitReason::Service, key, Work::Operation(operation));
        }
        let lazy = operation.lazy_reply();
        if let Some(event) = mastered.replies.lookup(session, op) {
            return self.send_event(session, Some(key), event, lazy, out);
        }
        let master = &mut mastered.master;
        let waits = match master.phase() {
            // Even a trylock waits: the arriving table may have granted it.
            PhaseName::Arriving => true,
            PhaseName::Recovering => operation.as_try().is_none(),
            PhaseName::Serving | PhaseName::Leaving | PhaseName::Broken => false,
        };
        // A master learns of a session on its first use (`introduce`). These two bulk operations go to all masters, and
        // their reply is the same whether or not the master knows the session. Skip the introduction, so that not every
        // master has to keep a record of the session.
        let broadcast = matches!(
            operation.action,
            Action::Bulk(BulkOperation::OwnerEnded { .. } | BulkOperation::PurgeOrphans { .. })
        );
        if !waits && !broadcast {
            master.introduce(session, &self.state);
        }
        let touched = master.table().touched();
        if waits || !master.operate(self.now, key.1, &operation, &mut self.outputs) {
            return self.block(WaitReason::Service, key, Work::Operation(operation));
        }
        self.backlog.charge(master, touched, &self.outputs);
        if operation.as_try().is_some() {
            mark_if_recovering(master, &operation, &mut self.outputs.table.events);
        }
        let cause = Cause {
            session: Some(session),
            lazy_reply: lazy.then_some(op),
        };
        self.apply_outputs(key, cause, out);
    }

    fn claim(
        &mut self,
        key: Key,
        session: SessionId,
        claims: Vec<Claim>,
        done: bool,
        out: &mut Vec<Output>,
    ) {
        if !self.is_live(session) {
            return;
        }
        let Some(Mastered {
            master,
            unanswered,
            stand_ins,
            ..
        }) = self.masters.all.get_mut(&key)
        else {
            return self.not_master(key, session, None, out);
        };
        // The session claims again in the recovery that its return causes.
        if stand_ins.has(session) {
            return;
        }
        if !claims.is_empty() && master.phase() == PhaseName::Recovering {
            master.introduce(session, &self.state);
            let is_settled = |claim: &Claim| {
                matches!(
                    claim.stands,
                    ClaimedState::Granted {
                        unanswered: None,
                        ..
                    }
                )
            };
            if !claims.iter().all(is_settled) {
                unanswered.insert(session);
            }
        }
        let (slot, epoch) = key;
        if done {
            // This must precede the grants that the last claim may cause.
            self.notify(session, Some(key), Event::ClaimsTaken { slot, epoch }, out);
        }
        let claims = SlotInput::Claims {
            session,
            epoch,
            claims,
            done,
        };
        self.step_master(key, claims, out);
    }

    /// Steps a master and applies its outputs.
    pub(super) fn step_master(&mut self, key: Key, input: SlotInput, out: &mut Vec<Output>) {
        if let SlotInput::Purged { session, .. } = input
            && let Some(mastered) = self.masters.all.get_mut(&key)
        {
            mastered.replies.drop_session(session);
        }
        self.start_master(key, input);
        self.apply_outputs(key, Cause::default(), out);
    }

    /// Steps a master. The caller must [apply](Self::apply_outputs) the outputs.
    pub(super) fn start_master(&mut self, key: Key, input: SlotInput) {
        if let Some(Mastered { master, .. }) = self.masters.all.get_mut(&key) {
            let touched = master.table().touched();
            master.start(self.now, input, &mut self.outputs);
            self.backlog.charge(master, touched, &self.outputs);
        }
    }

    /// Drains a master's outputs: traces go to the history, events to the sessions.
    pub(super) fn apply_outputs(&mut self, key: Key, cause: Cause, out: &mut Vec<Output>) {
        if self.backups.is_used {
            self.copy_changes(key);
        }
        if let Some(traces) = &mut self.outputs.table.traces {
            record(&mut self.history, self.now, key, cause.session, traces);
            traces.clear();
        }
        let mut events = std::mem::take(&mut self.outputs.table.events);
        for (session, event) in events.drain(..) {
            let mut lazy = false;
            match (&event, self.masters.all.get_mut(&key)) {
                (&Event::Purged { op, locks }, mastered) => {
                    match mastered.and_then(|it| it.purge.take_if(|(_, of)| *of == session)) {
                        Some((order, _)) => self.purge_ended(key, order, Some(locks), out),
                        None if self.delay_event(key, session, event, false).is_some() => {
                            self.purged(key, session, op, locks, out);
                        }
                        None => {}
                    }
                    continue;
                }
                (&Event::Queued { op, lock, serial }, Some(it)) => {
                    it.replies.queued(session, op, lock, serial);
                }
                (Event::Done(done), Some(it)) => {
                    it.replies.done(session, done.op, &event);
                    lazy = cause.lazy_reply == Some(done.op) && cause.session == Some(session);
                }
                _ => {}
            }
            self.send_event(session, Some(key), event, lazy, out);
        }
        self.outputs.table.events = events;
        if !self.outputs.slot.is_empty() {
            self.apply_slot_outputs(key, out);
        }
    }

    #[cold]
    fn apply_slot_outputs(&mut self, key: Key, out: &mut Vec<Output>) {
        for output in std::mem::take(&mut self.outputs.slot) {
            match output {
                SlotOutput::Table(_) | SlotOutput::Refused { .. } => {
                    unreachable!("only callers of `SlotMaster::step` get these")
                }
                SlotOutput::NotMaster { session, op, .. } => {
                    self.not_master(key, session, op, out);
                }
                SlotOutput::Evict { session, why } => {
                    self.masters.evict.insert(session, death(&why));
                    let slot = key.0;
                    out.push(Output::Log(Notice::Evicts { session, slot, why }));
                    self.proposals.hurry();
                }
                SlotOutput::Serving => {
                    // **Once its table is recovered or has arrived, a master proposes a log entry that marks the slot
                    // as served.**
                    self.proposals.hurry();
                    self.record_service(key);
                    self.backups.review();
                    self.release_served(key);
                }
                SlotOutput::TokensLow => {
                    self.masters.tokens_low.insert(key);
                    self.proposals.hurry();
                }
                SlotOutput::Image(chunk) => self.send_image(key, chunk, out),
                SlotOutput::ImageWanted { chunk } => self.want_image(key, chunk, out),
                SlotOutput::HandedOver { .. } => self.handed_over(key, out),
                SlotOutput::ImageBroken => {
                    let (slot, epoch) = key;
                    out.push(Output::Log(Notice::ImageBroken { slot, epoch }));
                    self.proposals.hurry();
                }
            }
        }
    }

    fn record_service(&mut self, key: Key) {
        let arrival = self
            .masters
            .all
            .get(&key)
            .and_then(|it| it.arrival.as_ref());
        let kind = arrival.map_or(EventKind::Recovered, |_| EventKind::Moved);
        self.history.write(history::service(self.now, key, kind));
    }

    /// Sends an event to a session if it is live.
    pub(super) fn notify(
        &mut self,
        session: SessionId,
        at: Option<Key>,
        event: Event,
        out: &mut Vec<Output>,
    ) {
        self.send_event(session, at, event, false, out);
    }

    #[inline]
    fn send_event(
        &mut self,
        session: SessionId,
        at: Option<Key>,
        event: Event,
        lazy: bool,
        out: &mut Vec<Output>,
    ) {
        let due = match at {
            Some(key) if self.backups.is_used => self.delay_event(key, session, event, lazy),
            _ => Some(event),
        };
        if let Some(event) = due {
            self.send_event_now(session, at, event, lazy, out);
        }
    }

    #[inline]
    pub(super) fn send_event_now(
        &mut self,
        session: SessionId,
        at: Option<Key>,
        event: Event,
        lazy: bool,
        out: &mut Vec<Output>,
    ) {
        if self.is_live(session) && self.streams.tell(session, at, event, out) && lazy {
            self.lazy_replies.push(out.len() - 1);
        }
    }

    fn not_master(
        &mut self,
        key: Key,
        session: SessionId,
        op: Option<OpId>,
        out: &mut Vec<Output>,
    ) {
        if let Some(op) = op
            && self.masters.bulk.contains_key(&(session, op))
        {
            return self.purged(key, session, op, 0, out);
        }
        let slot = key.0;
        let epoch = self.state.slot(slot).epoch;
        self.notify(
            session,
            Some(key),
            Event::NotMaster { op, slot, epoch },
            out,
        );
    }

    /// Routes a bulk operation to all slots that this server currently masters.
    pub(super) fn start_bulk(
        &mut self,
        session: SessionId,
        op: OpId,
        kind: BulkOperation,
        out: &mut Vec<Output>,
    ) {
        let keys = self.masters.all.keys().copied();
        let keys: BTreeSet<Key> = keys
            .filter(|&(slot, epoch)| self.state.slot(slot).epoch == epoch)
            .collect();
        if keys.is_empty() {
            return self.notify(session, None, Event::Purged { op, locks: 0 }, out);
        }
        let asked = (keys.clone(), 0);
        self.masters.bulk.insert((session, op), asked);
        for key in keys {
            let operation = Operation {
                session,
                op,
                action: Action::Bulk(kind),
            };
            self.route(key, Work::Operation(operation), out);
        }
    }

    /// Counts one master's reply to a bulk operation. After the last reply, sends the total to the session.
    pub(super) fn purged(
        &mut self,
        key: Key,
        session: SessionId,
        op: OpId,
        locks: u32,
        out: &mut Vec<Output>,
    ) {
        let Some((asked, sum)) = self.masters.bulk.get_mut(&(session, op)) else {
            return;
        };
        if asked.remove(&key) {
            *sum = sum.saturating_add(locks);
        }
        if asked.is_empty() {
            let locks = *sum;
            self.masters.bulk.remove(&(session, op));
            self.notify(session, None, Event::Purged { op, locks }, out);
        }
    }

    /// Returns how long a session may take to send its claims. A session may be disconnected for its whole lease, and
    /// then needs a keepalive to learn of the recovery.
    pub(super) fn reassert_us_max(&self) -> u64 {
        let timing = &self.config.timing;
        let lease_us = self.state.longest_lease_us(timing);
        timing.reassert_us_max.max(lease_us + lease_us / 4)
    }

    /// Lets the recovering masters evict the sessions that have not claimed their locks in time. While this server had
    /// no lease, the sessions may have been unable to reach it, so **their timeout restarts after such an outage**.
    pub(super) fn evict_late_claimers(&mut self, out: &mut Vec<Output>) {
        let recovering = self.masters.starting_in(PhaseName::Recovering);
        if recovering.is_empty()
            || !self.lease.holds(self.now)
            || self.now.since(self.lease.steady_since) < self.reassert_us_max()
        {
            return;
        }
        for key in recovering {
            // A session whose claims are queued on this server is not late. If a session is unresponsive, the leader
            // decides whether it is dead.
            let is_excused = |it: &Mastered| self.needs.excuses(&it.master);
            if self.is_idle(key) && !self.masters.all.get(&key).is_some_and(is_excused) {
                self.step_master(key, SlotInput::Clock, out);
            }
        }
    }

    /// Creates the master of a slot from the current state.
    pub(super) fn create_master(&mut self, slot: SlotId, out: &mut Vec<Output>) {
        let at = *self.state.slot(slot);
        let index = self.state.applied();
        let made = self.begin.take().filter(|state| state.applied() == index);
        let state = made.unwrap_or_else(|| Arc::new(self.state.clone()));
        let config = Config {
            limits: self.config.limits,
            seed: self.config.seed,
            reassert_us_max: self.reassert_us_max(),
            waiting_per_session_max: HELD_BACK_MAX,
        };

        let mut master =
            SlotMaster::take_over(self.now, config, slot, &state, &mut self.outputs.slot);
        let arrival = match at.origin {
            Origin::Lost => None,
            Origin::Planned { from } => Some(Arrival::new(from.server)),
        };
        let key = (slot, at.epoch);
        let fetch = self.begin_fetch(key, &mut master);
        let mastered = Mastered {
            master,
            replies: ReplyCache::default(),
            arrival,
            departure: None,
            run_queue: self.backlog.run_queue(),
            unanswered: BTreeSet::new(),
            purge: None,
            backup: None,
            fetch,
            stand_ins: StandIns::default(),
        };
        self.masters.all.insert(key, mastered);
        self.masters.starting.insert(key);
        self.begin = Some(state);
        self.apply_slot_outputs(key, out);
    }

    /// Drops a master, and replies to the work that is waiting for it.
    pub(super) fn drop_master(&mut self, key: Key, out: &mut Vec<Output>) {
        let Some(mastered) = self.masters.all.remove(&key) else {
            return;
        };
        self.masters.tokens_low.remove(&key);
        self.drop_delayed(mastered.backup);
        self.history.left(key.0);
        // Without a master, all work gets the reply `NotMaster`.
        for work in self.unblock(WaitReason::Service, key) {
            self.do_work(key, work, out);
        }
        self.backlog.free(mastered.master);
        if let Some((order, _)) = mastered.purge {
            self.purge_ended(key, order, None, out);
        }
        for (_, work) in mastered.run_queue.works {
            self.do_held_work(key, work, out);
        }
        let queues = self.masters.waiting.keys().copied();
        let queues = queues.filter(|&(reason, of)| of == key && reason != WaitReason::Epoch);
        for (reason, _) in queues.collect::<Vec<_>>() {
            for work in self.unblock(reason, key) {
                self.do_work(key, work, out);
            }
        }
        let bulk = self.masters.bulk.keys().copied();
        for (session, op) in bulk.collect::<Vec<_>>() {
            self.purged(key, session, op, 0, out);
        }
    }

    /// Drops all masters. The sessions get no events, because their streams end.
    pub(super) fn drop_masters(&mut self, out: &mut Vec<Output>) {
        let masters = std::mem::take(&mut self.masters);
        for mastered in masters.all.into_values() {
            self.backlog.free(mastered.master);
        }
        for (order, purge) in masters.purges {
            out.push(purge.answer(order));
        }
    }

    /// Drops the pending work of a session that has ended.
    pub(super) fn drop_work_of(&mut self, session: SessionId) {
        self.masters.bulk.retain(|(of, _), _| *of != session);
        self.drop_blocked(session);
        self.masters.evict.remove(&session);
    }
}

const fn death(why: &EvictReason) -> Death {
    match why {
        EvictReason::NoAnswer => Death::NotReasserted,
        EvictReason::Fault { .. } | EvictReason::Excluded { .. } => Death::Contradicted,
    }
}
