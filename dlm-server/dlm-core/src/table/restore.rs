//! Restores locks from an earlier lock table, with their fencing tokens, queue positions and value blocks.
//!
//! A slot (a shard of the resources) gets a new table with each *epoch*, that is, each assignment to a server. Tokens
//! and positions have the epoch in their high bits, so they exceed those of all the slot's earlier tables. The callers
//! decide where each lock goes: from *claims*, the clients' records of their locks (`recovery/rebuild.rs`), or from a
//! copy of the old table (`recovery/image.rs`).

use alloc::vec::Vec;

use super::LockTable;
use crate::deadlock::Queue;
use crate::flags::StatusFlags;
use crate::ids::{Epoch, LockId, LockspaceId, OpId, ResourceName, SessionId, Tick, Token};
use crate::limits::{Limits, TOKEN_COUNT_BITS};
use crate::link::Event;
use crate::mode::Mode;
use crate::outputs::{Change, Outputs, Trace};
use crate::resource::convert::Conversion;
use crate::resource::lock::{Lock, LockFlags, LockKey, ResourceKey};
use crate::resource::queue::{ModeSet, Stored};
use crate::resource::wait::Request;
use crate::resource::{Resource, ResourceFlags};
use crate::status::Status;
use crate::value::ValueBlock;

impl LockTable {
    /// Makes an empty table for a slot in this epoch; its tokens and positions are above those of all earlier
    /// epochs. For `seed` see [`LockTable::new`].
    #[must_use]
    pub fn for_epoch(limits: Limits, seed: u64, epoch: Epoch) -> Self {
        let mut table = Self::new(limits, seed);
        table.counters.token = base(epoch);
        table.counters.serial = base(epoch);
        table
    }

    /// Returns how many tokens this table can still issue before it reaches the token range of the next epoch.
    #[must_use]
    pub(crate) const fn tokens_left(&self) -> u64 {
        let count_max = (1 << TOKEN_COUNT_BITS) - 1;
        count_max - (self.counters.token & count_max)
    }

    /// Returns the number before the first token and position of the table's epoch.
    pub(crate) const fn epoch_base(&self) -> u64 {
        self.counters.token >> TOKEN_COUNT_BITS << TOKEN_COUNT_BITS
    }

    /// Returns the recently freed resources whose value block was invalid, oldest first.
    pub(crate) fn remnants(&self) -> Vec<(Tick, (LockspaceId, ResourceName))> {
        self.remnants.all().cloned().collect()
    }

    /// Remembers a resource that was freed at `since`.
    pub(crate) fn restore_remnant(&mut self, since: Tick, name: (LockspaceId, ResourceName)) {
        self.remnants.insert(since, name);
    }

    /// Recreates a resource of the earlier table. The caller has checked the limit on resources.
    pub(crate) fn restore_resource(
        &mut self,
        (lockspace, name): (LockspaceId, &ResourceName),
        value: Option<Stored>,
        value_invalid: bool,
    ) -> ResourceKey {
        let hash = match self.index.look_up(&self.resources, lockspace, name) {
            Ok(place) => return place,
            Err(hash) => hash,
        };
        let mut resource = Resource::new(lockspace, name);
        let closed = self.closed.contains(&lockspace);
        resource.flags.set(ResourceFlags::CLOSED, closed);
        resource
            .flags
            .set(ResourceFlags::VALUE_INVALID, value_invalid);
        let length = self.value_length(lockspace);
        if let Some(Stored { sequence, value }) = value
            && let Some(value) = value.fitted(length)
        {
            resource.set_value(Stored { sequence, value });
        }
        let place = self.resources.insert(resource);
        self.index.insert_resource(&self.resources, place, hash);
        place
    }

    /// Puts a lock in its queue, before all others if `first`, else behind them.
    pub(crate) fn restore_lock(
        &mut self,
        place: ResourceKey,
        lock: Lock,
        unstored: Option<ValueBlock>,
        first: bool,
    ) -> LockKey {
        let since = lock.since;
        let key = self.locks.insert(lock);
        let mut unsent = Outputs::default();
        self.lend(since, place, &mut unsent, None, |resource, step| {
            resource.insert_lock(step, key, first);
        });
        if let Some(value) = unstored {
            self.unstored.insert(key, value);
        }
        self.register_lock(key);
        key
    }

    /// Restores a resource's current token. `shared` is the token of the PR or CW holders, if any. No holder has a
    /// token above `top`.
    ///
    /// A grant may reuse the current token only if no conflicting mode was granted under it, but the claims do not list
    /// past grants. PR or CW holders got their token after every grant that excludes them, so it stays reusable.
    /// Without such holders, the token is recorded as granted in EX, so that a grant in any mode but NL gets a new one.
    pub(crate) fn restore_token(&mut self, place: ResourceKey, shared: Option<Token>, top: Token) {
        let held = self.resources[place].held;
        let mut modes = ModeSet::default();
        match shared {
            Some(_) if held.of(Mode::Cw) > 0 => modes.insert(Mode::Cw),
            Some(_) => modes.insert(Mode::Pr),
            None => modes.insert(Mode::Ex),
        }
        let resource = &mut self.resources[place];
        (resource.token, resource.token_modes) = (shared.unwrap_or(top), modes);
        // No holder can have a token above the resource's, so a larger claimed token is wrong and is capped.
        let keys: Vec<LockKey> = self.keys_of(place).collect();
        for key in keys {
            let lock = &mut self.locks[key];
            lock.token = lock.token.min(shared.unwrap_or(top));
        }
    }

    /// Gives a lock `token` or a new token, and replies to its pending down-conversion, if any.
    ///
    /// `answer` has that conversion's id, and the sequence number of the value that it stored. If the lock still
    /// excludes writers, the reply has the resource's sequence number. Otherwise another lock may have stored a value
    /// since, so the reply has the number from `answer`.
    pub(crate) fn regrant(
        &mut self,
        key: LockKey,
        answer: Option<(OpId, u64)>,
        token: Option<Token>,
        out: &mut Outputs,
    ) -> Token {
        let token = token.unwrap_or_else(|| {
            self.counters.token += 1;
            Token(self.counters.token)
        });
        let lock = &mut self.locks[key];
        lock.token = token;
        let Some((op, value_known)) = answer else {
            return token;
        };
        let resource = &self.resources[lock.resource];
        let keeps_writers_out = lock.granted > Some(Mode::Cr);
        let sequence = if keeps_writers_out {
            resource.value_sequence()
        } else {
            value_known
        };
        let mut done = lock.done(op, Status::Granted, sequence);
        done.flags
            .set(StatusFlags::VALNOTVALID, resource.value_invalid());
        out.events.push((lock.session, Event::Done(done)));
        out.trace(|| resource.trace());
        out.trace(|| Trace::Lock(lock.view(), lock.grant_change(op, None)));
        token
    }

    /// Repeats a claimed conversion, from the mode that its lock certainly holds.
    pub(crate) fn convert_again(
        &mut self,
        now: Tick,
        key: LockKey,
        conversion: Conversion,
        out: &mut Outputs,
    ) {
        let (place, op) = (self.locks[key].resource, conversion.op);
        self.on_resource(now, place, out, |resource, step| {
            if let Err(refusal) = resource.convert(step, key, conversion) {
                let status = Status::Refused(refusal);
                step.trace(key, Change::Failed { op, status });
                step.answer(key, op, status, resource.value_sequence());
            }
        });
    }

    /// Repeats a claimed request.
    pub(crate) fn request_again(
        &mut self,
        now: Tick,
        place: ResourceKey,
        request: &Request,
        uses_values: bool,
        out: &mut Outputs,
    ) {
        let key = self.on_resource(now, place, out, |resource, step| {
            resource.request(step, place, request)
        });
        if let Some(key) = key {
            if uses_values {
                self.locks[key].marks |= LockFlags::VALUE_SEEN;
            }
            self.register_lock(key);
        }
    }

    /// Finishes a restored resource: reports the waiters' positions, grants, and sends blocking callbacks.
    pub(crate) fn restored(&mut self, now: Tick, place: ResourceKey, out: &mut Outputs) {
        self.on_resource(now, place, out, |resource, step| {
            for queue in [Queue::Converting, Queue::Waiting] {
                let keys: Vec<LockKey> = resource.list(queue).iter(step.locks).collect();
                for key in keys {
                    step.report_queued(key, None);
                }
            }
            resource.settle_restored(step);
        });
    }

    /// Moves a lock to the end of its session's list, if the lock exists.
    pub(crate) fn order_last(&mut self, session: SessionId, lock: LockId) {
        self.locks.touch();
        if let Some(key) = self.index.lock(&self.locks, (session, lock)) {
            self.unlink(key);
            self.link(key);
        }
    }
}

/// Returns the number before the first token and the first position of an epoch.
pub(crate) const fn base(epoch: Epoch) -> u64 {
    (epoch.0 as u64) << TOKEN_COUNT_BITS
}
