//! The master of one slot: the state machine that owns the lock table for one shard of the resources.
//!
//! Lock tables exist only in memory. Each assignment of the slot to a server starts a new *epoch* with a new master,
//! which must obtain the table before it can grant anything. In a planned move, the previous master sends a copy of its
//! table (the *image*) in pieces. If the previous master was lost, the new master rebuilds the table from *claims*,
//! which are each session's records of its own locks.
//!
//! A dead session keeps its locks until the cluster *purges* (removes) the session. If the session died before it sent
//! its claims, its locks are *unknown*, and any grant might conflict with them. The master therefore *closes* the
//! lockspaces that the session had open: requests in those lockspaces wait until the session is purged.
//!
//! `master/members.rs` keeps track of sessions. `master/copies.rs` avoids unknown locks with a backup's copy of them.

mod copies;
mod members;
mod unknown;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Claim;
use super::claims::Claims;
use super::conflicts::{Bounds, ClaimError, EvictReason};
use super::image::{Arriving, Image, ImageChunk, ImageEntry, ImageStart, StreamPart};
use super::message::{Begin, Config, MasterOutputs, SlotInput, SlotOutput, SlotRefusal, Standing};
use super::queue::Operations;
use super::rebuild::{Check, rebuild};
use crate::cluster::ClusterState;
use crate::ids::{Epoch, LockId, LockspaceId, OpId, SessionId, Tick};
use crate::limits::{TOKENS_LEFT_MIN, TOKENS_RESERVED};
use crate::link::OperationKind;
use crate::operation::Operation;
use crate::outputs::Outputs;
use crate::slot::SlotId;
use crate::status::Status;
use crate::table::Scope;
use crate::table::{Holding, LockTable};
use unknown::Unknown;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PhaseName {
    /// It waits for claims.
    Recovering,
    /// It waits for the previous master's table.
    Arriving,
    Serving,
    /// It sends its table to the next master.
    Leaving,
    /// The table that it received is inconsistent. It does nothing more.
    Broken,
}

/// One slot at its master.
#[derive(Clone, Debug)]
pub struct SlotMaster {
    config: Config,
    slot: SlotId,
    epoch: Epoch,
    phase: MasterPhase,
    table: LockTable,
    members: BTreeMap<SessionId, MemberRecord>,
    /// The cluster state in which to look up sessions missing from `members`. Dropped once the slot is served.
    initial_state: Option<Arc<ClusterState>>,
    unknown: Unknown,
    operations: Operations,
    /// The work that remains before the master accepts new operations, once it has all claims or the whole image.
    opening: Option<Opening>,
    /// Whether the master has reported that the epoch is running out of fencing tokens.
    tokens_low: bool,
}

#[derive(Clone, Debug, Default)]
struct MemberRecord {
    lockspaces: BTreeSet<LockspaceId>,
    /// A dead session's operations are ignored.
    dead: bool,
}

#[derive(Clone, Debug)]
enum MasterPhase {
    Recovering(Recovering),
    /// `next` is the number of the next piece. The image shows the table as of the log entry that moved the slot, so
    /// later session events wait in `events` until the image is complete.
    Arriving {
        arriving: Arriving,
        next: u32,
        streams: Vec<StreamPart>,
        events: Vec<SlotInput>,
    },
    Serving,
    Leaving(Image),
    Broken,
}

#[derive(Clone, Debug)]
struct Recovering {
    /// Sessions whose claims are incomplete, and whether each was reported as late.
    awaited: BTreeMap<SessionId, bool>,
    /// Dead sessions for which a copy of their locks may still arrive. `None` if the master expects no copies.
    copies_awaited: Option<BTreeSet<SessionId>>,
    claims: Claims,
    since: Tick,
}

/// The stages between the last claim, or the last piece of an image, and the first new operation.
#[derive(Clone, Debug)]
enum Opening {
    Check(Claims, Check),
    Rebuild(Claims),
    Announce,
    /// Applies the operations that were queued meanwhile.
    Operations,
}

impl MasterPhase {
    fn recovering(since: Tick, awaited: impl Iterator<Item = SessionId>) -> Self {
        Self::Recovering(Recovering {
            awaited: awaited.map(|session| (session, false)).collect(),
            copies_awaited: None,
            claims: Claims::default(),
            since,
        })
    }
}

impl SlotMaster {
    /// Makes the successor of a lost master. Every session that was live at the log entry must send its claims.
    /// If there is none, the slot is served at once.
    #[must_use]
    pub fn recover(now: Tick, config: Config, begin: &Begin, out: &mut Vec<SlotOutput>) -> Self {
        let awaited = begin.members.iter();
        let awaited = awaited.filter(|member| member.standing == Standing::Live);
        let phase = MasterPhase::recovering(now, awaited.map(|member| member.session));
        let mut master = Self::new(config, begin, phase);
        for member in &begin.members {
            if member.standing == Standing::Dead {
                let lockspaces = member.lockspaces.iter().copied().collect();
                master.unknown.insert(member.session, lockspaces);
            }
        }
        master.open_if_empty(now, out);
        master
    }

    /// Makes the master for a planned move. It asks the previous master for its table.
    #[must_use]
    pub fn arrive(config: Config, begin: &Begin, out: &mut Vec<SlotOutput>) -> Self {
        out.push(SlotOutput::ImageWanted { chunk: 0 });
        let phase = MasterPhase::Arriving {
            arriving: Arriving::default(),
            next: 0,
            streams: Vec::new(),
            events: Vec::new(),
        };
        Self::new(config, begin, phase)
    }

    fn new(config: Config, begin: &Begin, phase: MasterPhase) -> Self {
        let mut master = Self {
            config,
            slot: begin.slot,
            epoch: begin.epoch,
            phase,
            table: LockTable::for_epoch(config.limits, config.seed, begin.epoch),
            members: BTreeMap::new(),
            initial_state: None,
            unknown: Unknown::default(),
            operations: Operations::default(),
            opening: None,
            tokens_low: false,
        };
        for &(lockspace, options) in &begin.lockspaces {
            master.table.configure_lockspace(lockspace, options);
        }
        for member in &begin.members {
            let session = member.session;
            let known = MemberRecord {
                lockspaces: member.lockspaces.iter().copied().collect(),
                dead: member.standing == Standing::Dead,
            };
            master.members.insert(session, known);
            master.table.add_session(session);
            for &lockspace in &member.lockspaces {
                master.table.open_lockspace(session, lockspace);
            }
        }
        master
    }

    #[must_use]
    pub const fn slot(&self) -> SlotId {
        self.slot
    }

    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    #[must_use]
    pub const fn phase(&self) -> PhaseName {
        match self.phase {
            MasterPhase::Recovering(_) => PhaseName::Recovering,
            MasterPhase::Arriving { .. } => PhaseName::Arriving,
            MasterPhase::Serving => PhaseName::Serving,
            MasterPhase::Leaving(_) => PhaseName::Leaving,
            MasterPhase::Broken => PhaseName::Broken,
        }
    }

    /// Returns the slot's table, which is incomplete during a recovery.
    #[must_use]
    pub const fn table(&self) -> &LockTable {
        &self.table
    }

    /// Returns the sessions whose claims are incomplete.
    pub fn awaited(&self) -> impl Iterator<Item = SessionId> {
        let recovering = match &self.phase {
            MasterPhase::Recovering(recovering) => Some(recovering),
            _ => None,
        };
        recovering
            .into_iter()
            .flat_map(|it| it.awaited.keys().copied())
    }

    /// Returns the dead or absent sessions whose locks are not known, and the lockspaces that are closed for that reason.
    pub fn unknown(&self) -> impl Iterator<Item = (SessionId, &BTreeSet<LockspaceId>)> {
        self.unknown.iter().map(|(&session, open)| (session, open))
    }

    /// Returns whether [`SlotMaster::resume`] has something to do.
    #[must_use]
    #[inline]
    pub fn is_busy(&self) -> bool {
        self.opening.is_some() || self.table.is_busy()
    }

    /// Returns whether the master can accept a session or lockspace event now.
    #[must_use]
    pub const fn admits_events(&self) -> bool {
        self.opening.is_none()
    }

    /// Returns whether the master can accept this operation now, because pending work cannot change the reply.
    #[must_use]
    pub fn admits(&self, operation: &Operation) -> bool {
        !self.is_busy() || (self.opening.is_none() && self.table.admits(operation))
    }

    /// Does one bounded piece of the work that [`SlotMaster::start`] has left.
    pub fn resume(&mut self, now: Tick, out: &mut MasterOutputs) {
        if self.table.is_busy() {
            self.table.resume(now, &mut out.table);
        } else if let Some(opening) = self.opening.take() {
            self.opening = self.advance_opening(now, opening, out);
        }
    }

    /// Handles one input, and leaves work on many locks to [`SlotMaster::resume`]. `now` must never decrease. While the
    /// master is busy, the caller must hold back every input that the master does not admit.
    pub fn start(&mut self, now: Tick, input: SlotInput, out: &mut MasterOutputs) {
        match input {
            SlotInput::Claims {
                session,
                epoch,
                claims,
                done,
            } => self.claims(session, epoch, claims, done, &mut out.slot),
            SlotInput::Operation { epoch, operation } => {
                if let Some(operation) = operation.into_operation()
                    && !self.operate(now, epoch, &operation, out)
                {
                    self.queue(operation, &mut out.slot);
                }
            }
            SlotInput::EndWait {
                session,
                lock,
                serial,
            } => {
                if matches!(self.phase, MasterPhase::Serving) {
                    self.table
                        .end_wait(now, session, lock, serial, &mut out.table);
                    self.check_tokens(&mut out.slot);
                }
            }
            SlotInput::PurgeOrphans {
                session,
                lockspace,
                owner,
            } => {
                let lives = self
                    .members
                    .get(&session)
                    .is_some_and(|member| !member.dead);
                if lives && matches!(self.phase, MasterPhase::Serving) {
                    let scope = Scope::Orphans(lockspace, owner);
                    self.table
                        .start_sweep(session, scope, Some(OpId(0)), &mut out.table);
                    self.check_tokens(&mut out.slot);
                }
            }
            SlotInput::Clock => self.clock(now, &mut out.slot),
            SlotInput::Leave { streams } => self.leave(now, streams, &mut out.slot),
            SlotInput::ImageWanted { chunk } => self.send_image(now, chunk, &mut out.slot),
            SlotInput::Image(chunk) => self.receive_image(now, chunk, &mut out.slot),
            event => match &mut self.phase {
                MasterPhase::Arriving { events, .. } => events.push(event),
                MasterPhase::Leaving(_) | MasterPhase::Broken => {}
                MasterPhase::Recovering(_) | MasterPhase::Serving => {
                    self.apply_event(event);
                    self.rebuild_if_complete();
                }
            },
        }
    }

    /// Applies an event of a session or a lockspace.
    fn apply_event(&mut self, event: SlotInput) {
        if let Some(session) = session_of(&event) {
            self.record_from_initial_state(session);
        }
        match event {
            SlotInput::Joined { session } => {
                self.members.entry(session).or_default();
                self.table.add_session(session);
            }
            SlotInput::Died { session } => self.died(session),
            SlotInput::Purged { session, dirty } => self.purged(session, dirty),
            SlotInput::LockspaceOpened {
                session,
                lockspace,
                options,
            } => self.opened(session, lockspace, options),
            SlotInput::LockspaceLeft { session, lockspace } => {
                if let Some(member) = self.members.get_mut(&session) {
                    member.lockspaces.remove(&lockspace);
                }
                if let MasterPhase::Recovering(recovering) = &mut self.phase {
                    recovering.claims.leave(session, lockspace);
                }
                self.sweep(session, Scope::Lockspace(lockspace));
                // Reopen the lockspace without waiting for the purge. The purge may wait for a journal replay, and the
                // replaying node may need a lock in this lockspace.
                if self.unknown.leave(session, lockspace)
                    && matches!(self.phase, MasterPhase::Serving)
                {
                    self.table.start_set_closed(lockspace, false);
                }
            }
            SlotInput::LockspaceEnded { lockspace } => {
                self.table.end_lockspace(lockspace);
            }
            _ => {}
        }
    }

    /// Marks a session as dead. If it has sent all its claims, they are kept until the session is purged. If its claims
    /// are incomplete, its locks count as unknown.
    fn died(&mut self, session: SessionId) {
        let Some(member) = self.members.get_mut(&session) else {
            return;
        };
        member.dead = true;
        self.operations.drop_session(session);
        if let MasterPhase::Recovering(recovering) = &mut self.phase
            && recovering.awaited.remove(&session).is_some()
        {
            // A copy cannot replace claims that have partly arrived.
            if let Some(awaited) = &mut recovering.copies_awaited
                && !recovering.claims.sessions.contains_key(&session)
            {
                awaited.insert(session);
            }
            recovering.claims.remove(session);
            self.unknown.insert(session, member.lockspaces.clone());
        }
    }

    fn purged(&mut self, session: SessionId, dirty: bool) {
        self.members.remove(&session);
        self.operations.drop_session(session);
        let reopened = self.unknown.remove(session);
        if let MasterPhase::Recovering(recovering) = &mut self.phase {
            recovering.awaited.remove(&session);
            if let Some(awaited) = &mut recovering.copies_awaited {
                awaited.remove(&session);
            }
            recovering.claims.remove(session);
        }
        self.sweep(session, Scope::Session { dirty });
        if matches!(self.phase, MasterPhase::Serving) {
            for lockspace in reopened {
                self.table.start_set_closed(lockspace, false);
            }
        }
    }

    /// Starts to remove the session's locks in `scope`, without a reply.
    fn sweep(&mut self, session: SessionId, scope: Scope) {
        self.table
            .start_sweep(session, scope, None, &mut Outputs::default());
    }

    /// Closes the lockspaces in which a dead session may have unknown locks.
    fn close_unknown(&mut self) {
        for lockspace in self.unknown.lockspaces() {
            self.table.start_set_closed(lockspace, true);
        }
    }

    fn claims(
        &mut self,
        session: SessionId,
        epoch: Epoch,
        claims: Vec<Claim>,
        done: bool,
        out: &mut Vec<SlotOutput>,
    ) {
        // A session without locks in this slot needs no record.
        if let MasterPhase::Recovering(recovering) = &mut self.phase
            && claims.is_empty()
            && done
            && epoch == self.epoch
        {
            recovering.awaited.remove(&session);
            return self.rebuild_if_complete();
        }
        let Some(member) = self.members.get(&session).filter(|member| !member.dead) else {
            return;
        };
        if epoch != self.epoch {
            return out.push(SlotOutput::NotMaster {
                session,
                op: None,
                epoch: self.epoch,
            });
        }
        let MasterPhase::Recovering(recovering) = &mut self.phase else {
            return;
        };
        let bounds = Bounds {
            slot: self.slot,
            epoch: self.epoch,
            limits: &self.config.limits,
            open: &member.lockspaces,
        };
        for claim in claims {
            self.table.locks.touch();
            let length = self.table.value_length(claim.lockspace);
            let lock = claim.lock;
            let checked = if !recovering.awaited.contains_key(&session) {
                Err(ClaimError::NotAsked)
            } else if let Some(before) = recovering.claims.count_before(session, lock) {
                bounds.check(&claim, before, length)
            } else {
                Err(ClaimError::LockTwice)
            };
            if let Err(fault) = checked {
                self.evict(session, EvictReason::Fault { lock, fault }, out);
                return self.rebuild_if_complete();
            }
            recovering.claims.add(session, claim);
        }
        if done {
            recovering.awaited.remove(&session);
        }
        self.rebuild_if_complete();
    }

    /// Evicts a session and discards its claims, so its locks count as unknown.
    fn evict(&mut self, session: SessionId, why: EvictReason, out: &mut Vec<SlotOutput>) {
        if let Some(member) = self.members.get_mut(&session) {
            member.dead = true;
            self.unknown.insert(session, member.lockspaces.clone());
        }
        if let MasterPhase::Recovering(recovering) = &mut self.phase {
            recovering.awaited.remove(&session);
            recovering.claims.remove(session);
        }
        self.operations.drop_session(session);
        out.push(SlotOutput::Evict { session, why });
    }

    /// Starts to build the table if all claims have arrived.
    fn rebuild_if_complete(&mut self) {
        if let MasterPhase::Recovering(recovering) = &mut self.phase
            && recovering.awaited.is_empty()
            && recovering.copies_awaited.iter().all(BTreeSet::is_empty)
        {
            let claims = core::mem::take(&mut recovering.claims);
            self.opening = Some(Opening::Check(claims, Check::START));
        }
    }

    /// Serves a new slot at once if no session has to claim. Its table is empty, so there are no events.
    fn open_if_empty(&mut self, now: Tick, out: &mut Vec<SlotOutput>) {
        self.rebuild_if_complete();
        let mut outputs = MasterOutputs::default();
        while self.is_busy() {
            self.resume(now, &mut outputs);
        }
        out.append(&mut outputs.slot);
    }

    /// Does one piece of the work that precedes the first new operation, and returns the remaining work.
    fn advance_opening(
        &mut self,
        now: Tick,
        opening: Opening,
        out: &mut MasterOutputs,
    ) -> Option<Opening> {
        Some(match opening {
            Opening::Check(mut claims, mut check) => match check.resume(&self.table, &claims) {
                Ok(true) => Opening::Check(claims, check),
                Ok(false) => {
                    self.close_unknown();
                    Opening::Rebuild(claims)
                }
                Err((session, why)) => {
                    claims.remove(session);
                    self.evict(session, why, &mut out.slot);
                    Opening::Check(claims, Check::START)
                }
            },
            Opening::Rebuild(mut claims) => {
                if rebuild(&mut self.table, now, &mut claims, &mut out.table) {
                    Opening::Rebuild(claims)
                } else {
                    Opening::Announce
                }
            }
            Opening::Announce => {
                self.initial_state = None;
                self.phase = MasterPhase::Serving;
                out.slot.push(SlotOutput::Serving);
                Opening::Operations
            }
            Opening::Operations => {
                let operation = self.operations.pop()?;
                self.table.operate(now, &operation, &mut out.table);
                self.check_tokens(&mut out.slot);
                Opening::Operations
            }
        })
    }

    /// Takes an operation that the master [admits](SlotMaster::admits).
    ///
    /// Returns false, and does nothing, if the operation must wait: the slot is not served yet, or the epoch
    /// has no tokens left. Pass it again when the slot is served or has left.
    #[must_use]
    pub fn operate(
        &mut self,
        now: Tick,
        epoch: Epoch,
        operation: &Operation,
        out: &mut MasterOutputs,
    ) -> bool {
        let Operation { session, op, .. } = *operation;
        if self.members.get(&session).is_some_and(|member| member.dead) {
            return true;
        }
        if epoch != self.epoch
            || matches!(self.phase, MasterPhase::Leaving(_) | MasterPhase::Broken)
        {
            let (op, epoch) = (Some(op), self.epoch);
            out.slot.push(SlotOutput::NotMaster { session, op, epoch });
            return true;
        }
        if matches!(self.phase, MasterPhase::Serving) && self.table.tokens_left() >= TOKENS_RESERVED
        {
            self.table.operate(now, operation, &mut out.table);
            self.check_tokens(&mut out.slot);
            return true;
        }
        self.fail_try(operation, &mut out.table).is_some()
    }

    /// Fails a trylock (a `NOQUEUE` operation) that would have to wait until the slot is served. Returns `None` for any
    /// other operation. Also returns `None` for the conversion of a lock that the master does not know yet, because the
    /// reply must state the lock's mode.
    fn fail_try(&self, operation: &Operation, out: &mut Outputs) -> Option<()> {
        let Operation { session, op, .. } = *operation;
        let kind = operation.as_try()?;
        let holding = match *kind {
            OperationKind::Convert { lock, .. } => Some(self.holding(session, lock)?),
            _ => None,
        };
        self.table
            .fail(session, op, kind, Status::TryFailed, holding, out);
        Some(())
    }

    fn queue(&mut self, operation: Operation, out: &mut Vec<SlotOutput>) {
        let Operation { session, op, .. } = operation;
        let max = self.config.waiting_per_session_max;
        if !self.operations.push(session, operation, max) {
            let why = SlotRefusal::Waiting;
            out.push(SlotOutput::Refused { session, op, why });
        }
    }

    fn holding(&self, session: SessionId, lock: LockId) -> Option<Holding> {
        match &self.phase {
            MasterPhase::Recovering(recovering) => recovering.claims.held(session, lock),
            _ => self.table.holding(session, lock),
        }
    }

    fn check_tokens(&mut self, out: &mut Vec<SlotOutput>) {
        if !self.tokens_low && self.table.tokens_left() < TOKENS_LEFT_MIN {
            self.tokens_low = true;
            out.push(SlotOutput::TokensLow);
        }
    }

    /// Requests the eviction of sessions that have not sent their claims in time. Each session is reported only once.
    fn clock(&mut self, now: Tick, out: &mut Vec<SlotOutput>) {
        let MasterPhase::Recovering(recovering) = &mut self.phase else {
            return;
        };
        if now.since(recovering.since) < self.config.reassert_us_max {
            return;
        }
        for (&session, reported) in &mut recovering.awaited {
            if !core::mem::replace(reported, true) {
                let why = EvictReason::NoAnswer;
                out.push(SlotOutput::Evict { session, why });
            }
        }
    }

    fn leave(&mut self, now: Tick, streams: Vec<StreamPart>, out: &mut Vec<SlotOutput>) {
        if !matches!(self.phase, MasterPhase::Serving) {
            return;
        }
        // These queued operations were never applied. The clients resend them to the next master.
        while let Some(Operation { session, op, .. }) = self.operations.pop() {
            let (op, epoch) = (Some(op), self.epoch);
            out.push(SlotOutput::NotMaster { session, op, epoch });
        }
        let unknown = self.unknown.iter();
        let unknown = unknown.map(|(&session, open)| (session, open.iter().copied().collect()));
        let start = ImageStart {
            streams,
            unknown: unknown.collect(),
        };
        self.phase = MasterPhase::Leaving(Image::new(&self.table, start));
        self.send_image(now, 0, out);
    }

    fn send_image(&mut self, now: Tick, chunk: u32, out: &mut Vec<SlotOutput>) {
        if let MasterPhase::Leaving(image) = &mut self.phase {
            let chunk = image.chunk(&self.table, now, chunk);
            out.extend(chunk.map(SlotOutput::Image));
        }
    }

    /// Adds the next piece of the image to the table, and asks for the one after it. Ignores any other piece.
    fn receive_image(&mut self, now: Tick, chunk: ImageChunk, out: &mut Vec<SlotOutput>) {
        if self.phase() == PhaseName::Arriving {
            for entry in &chunk.entries {
                if let ImageEntry::Lock(lock) = entry {
                    self.record_from_initial_state(lock.session);
                }
            }
        }
        let MasterPhase::Arriving {
            arriving,
            next,
            streams,
            ..
        } = &mut self.phase
        else {
            return;
        };
        if chunk.number != *next {
            return;
        }
        *next += 1;
        let next = *next;
        if let Some(start) = chunk.start {
            *streams = start.streams;
            let unknown = start.unknown.into_iter();
            self.unknown
                .extend(unknown.map(|(session, open)| (session, open.into_iter().collect())));
            for lockspace in self.unknown.lockspaces() {
                self.table.start_set_closed(lockspace, true);
                self.table.finish(now, &mut Outputs::default());
            }
        }
        let mut entries = chunk.entries.into_iter();
        let put = entries.try_for_each(|entry| arriving.entry(&mut self.table, now, entry));
        if put.is_err() {
            self.phase = MasterPhase::Broken;
            return out.push(SlotOutput::ImageBroken);
        }
        if chunk.last {
            return self.finish_arrival(out);
        }
        out.push(SlotOutput::ImageWanted { chunk: next });
    }

    fn finish_arrival(&mut self, out: &mut Vec<SlotOutput>) {
        let phase = core::mem::replace(&mut self.phase, MasterPhase::Broken);
        let MasterPhase::Arriving {
            arriving,
            streams,
            events,
            ..
        } = phase
        else {
            return;
        };
        if arriving.end(&mut self.table).is_err() {
            return out.push(SlotOutput::ImageBroken);
        }
        self.phase = MasterPhase::Serving;
        out.push(SlotOutput::HandedOver { streams });
        for event in events {
            self.apply_event(event);
        }
        self.opening = Some(Opening::Announce);
    }
}

/// Returns the session whose record an event changes.
const fn session_of(event: &SlotInput) -> Option<SessionId> {
    match *event {
        SlotInput::Died { session }
        | SlotInput::Purged { session, .. }
        | SlotInput::LockspaceOpened { session, .. }
        | SlotInput::LockspaceLeft { session, .. } => Some(session),
        _ => None,
    }
}
