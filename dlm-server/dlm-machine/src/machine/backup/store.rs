//! Keeps the copies of locks that other masters send to this server, and hands them out to the slots' next masters.

use std::collections::BTreeMap;

use dlm_core::cluster::{ClusterState, Origin};
use dlm_core::recovery::Claim;
use dlm_core::{Epoch, Incarnation, LockId, LogIndex, SessionId, SlotId};
use glockwork_proto::internal::backup::{BackupMessage, CopyChange, FeedId, Record};

/// The most locks in the copy of one session in one slot. A session with more locks there has no copy. The limit keeps
/// each step and message short.
pub(super) const COPY_LOCKS_MAX: usize = 16_384;

/// The locks of one session in one slot. A copy is complete, or it does not exist.
type Copy = BTreeMap<LockId, Claim>;

#[derive(Debug, Default)]
pub(super) struct Store {
    /// The newest feed from each master.
    feeds: BTreeMap<Incarnation, Received>,
    copies: BTreeMap<(SlotId, Epoch), BTreeMap<SessionId, Copy>>,
    /// The copies of dead sessions' locks, which are valid in every epoch.
    finals: BTreeMap<SessionId, BTreeMap<SlotId, Copy>>,
    /// Discarded copies. They are freed over several ticks, because one log entry can discard a million locks.
    garbage: Vec<Copy>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Received {
    number: u64,
    count: u64,
    /// The newest log entry that had ended the epoch of one of the records.
    valid_from: LogIndex,
}

/// Returns whether a slot is in the recovery that directly follows `epoch`.
fn is_recovered_from(state: &ClusterState, (slot, epoch): (SlotId, Epoch)) -> bool {
    let now = state.slot(slot);
    now.epoch.0.checked_sub(1) == Some(epoch.0) && now.origin == Origin::Lost && !now.serving
}

impl Store {
    /// Applies the records that are next in their feed, and returns the acknowledgement.
    pub(super) fn receive(
        &mut self,
        state: &ClusterState,
        feed: FeedId,
        first: u64,
        records: Vec<Record>,
    ) -> Option<BackupMessage> {
        state.server_of(feed.master)?;
        let mut received = self.feeds.get(&feed.master).copied().unwrap_or_default();
        if feed.number < received.number {
            return None;
        }
        if feed.number > received.number {
            (received.number, received.count) = (feed.number, 0);
        }
        let known = received.count.checked_sub(first)?;
        for record in records.into_iter().skip(known as usize) {
            received.count += 1;
            let slot = state.slot(record.key.0);
            if slot.epoch > record.key.1 {
                received.valid_from = received.valid_from.max(slot.since);
            } else {
                self.apply(record);
            }
        }
        self.feeds.insert(feed.master, received);
        Some(BackupMessage::Stored {
            feed,
            count: received.count,
            valid_from: received.valid_from,
        })
    }

    fn apply(
        &mut self,
        Record {
            key,
            session,
            change,
        }: Record,
    ) {
        if let CopyChange::Final(claims) = &change {
            return self.keep_final(key.0, session, claims);
        }
        let copies = self.copies.entry(key).or_default();
        let discarded = match (change, copies.get_mut(&session)) {
            (CopyChange::Begin(claims), _) => {
                let copy = claims.into_iter().map(|claim| (claim.lock, claim));
                copies.insert(session, copy.collect())
            }
            (CopyChange::Put(claim), Some(copy)) if copy.len() < COPY_LOCKS_MAX => {
                copy.insert(claim.lock, *claim);
                None
            }
            (CopyChange::Remove(lock), Some(copy)) => {
                copy.remove(&lock);
                None
            }
            _ => copies.remove(&session),
        };
        self.garbage.extend(discarded.filter(|it| !it.is_empty()));
    }

    /// Returns as many of the wanted copies as fit one message. Returns `None` if this server has not applied the entry
    /// that ended the epoch, because the copies can still change until then.
    pub(super) fn hand_out(
        &self,
        state: &ClusterState,
        key: (SlotId, Epoch),
        sessions: &[SessionId],
    ) -> Option<BackupMessage> {
        if state.slot(key.0).epoch <= key.1 {
            return None;
        }
        let usable = self
            .copies
            .get(&key)
            .filter(|_| is_recovered_from(state, key));
        let (mut copies, mut locks) = (Vec::new(), 0);
        for &session in sessions {
            let last = self.finals.get(&session).and_then(|all| all.get(&key.0));
            if let Some(copy) = last.or_else(|| usable?.get(&session))
                && locks + copy.len() <= COPY_LOCKS_MAX
            {
                locks += copy.len();
                copies.push((session, copy.values().cloned().collect()));
            }
        }
        Some(BackupMessage::Copies { key, copies })
    }

    /// Discards the copies of a slot's past epochs, except those that its recovery may still ask for.
    pub(super) fn discard_unusable(&mut self, state: &ClusterState, slot: SlotId) {
        let past = (slot, Epoch(0))..(slot, state.slot(slot).epoch);
        let past = self.copies.range(past).map(|(&key, _)| key);
        for key in Vec::from_iter(past.filter(|&key| !is_recovered_from(state, key))) {
            let copies = self.copies.remove(&key).unwrap_or_default().into_values();
            self.garbage.extend(copies.filter(|it| !it.is_empty()));
        }
    }

    /// Keeps the copy with which this server's own master has replaced an absent session's claims. The session learns
    /// nothing in that epoch, so the copy is valid for the next recovery too, even if the backup is unreachable.
    pub(super) fn keep_used(
        &mut self,
        key: (SlotId, Epoch),
        session: SessionId,
        claims: Vec<Claim>,
    ) {
        let change = CopyChange::Begin(claims);
        self.apply(Record {
            key,
            session,
            change,
        });
    }

    pub(super) fn keep_final(&mut self, slot: SlotId, session: SessionId, claims: &[Claim]) {
        let copies = self.finals.entry(session).or_default();
        let copy = || claims.iter().map(|it| (it.lock, it.clone())).collect();
        copies.entry(slot).or_insert_with(copy);
    }

    /// Discards the final copies of the sessions that have been purged.
    pub(super) fn discard_finals(&mut self, state: &ClusterState) {
        // A backup can receive a copy before it has applied the session's first log entry, which costs only that copy.
        let is_purged = |session: &SessionId| !state.sessions().contains_key(session);
        for session in Vec::from_iter(self.finals.keys().copied().filter(is_purged)) {
            let copies = self.finals.remove(&session).unwrap_or_default();
            self.garbage
                .extend(copies.into_values().filter(|it| !it.is_empty()));
        }
    }

    /// Returns a store that has only this store's final copies.
    pub(super) fn take_finals(&mut self) -> Self {
        Self {
            finals: std::mem::take(&mut self.finals),
            ..Self::default()
        }
    }

    pub(super) fn master_lost(&mut self, master: Incarnation) {
        self.feeds.remove(&master);
    }

    pub(super) const fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    pub(super) fn free_some(&mut self) {
        let mut locks = 0;
        while locks < COPY_LOCKS_MAX
            && let Some(copy) = self.garbage.pop()
        {
            locks += copy.len();
        }
    }
}
