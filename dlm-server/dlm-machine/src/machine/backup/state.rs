//! What a server remembers about the copies of its locks: its feed to the backup, what each slot has sent, and each
//! recovery's search for copies. The files beside this one change that state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dlm_core::link::Event;
use dlm_core::recovery::Claim;
use dlm_core::{Epoch, Incarnation, ServerId, SessionId, SlotId, Tick};
use glockwork_proto::internal::backup::{BackupMessage, CopyChange, FeedId, Record};

use super::store::Store;
use crate::machine::per_slot::Key;

/// No further message is sent while this many locks are sent but unacknowledged. It is also the size of a full message.
const WINDOW_LOCKS: usize = 4096;

#[derive(Debug)]
pub(super) struct Feed {
    pub(super) id: FeedId,
    pub(super) server: ServerId,
    /// The number of acknowledged records, or `None` until the backup's first reply.
    pub(super) stored: Option<u64>,
    pub(super) unacknowledged: VecDeque<Record>,
    /// The number of records that are acknowledged or have to be sent now.
    pub(super) due: u64,
    /// How many of the unacknowledged records were sent, and how many locks they have.
    pub(super) sent: usize,
    pub(super) sent_locks: usize,
    /// Since when the master has been waiting for the backup without progress.
    pub(super) waits_since: Option<Tick>,
    pub(super) resend_at: Tick,
}

fn locks_in(record: &Record) -> usize {
    match &record.change {
        CopyChange::Begin(claims) | CopyChange::Final(claims) => claims.len().max(1),
        CopyChange::Put(_) | CopyChange::Remove(_) | CopyChange::Discard => 1,
    }
}

impl Feed {
    pub(super) const fn is_open(&self) -> bool {
        self.stored.is_some()
    }

    /// Returns whether the feed has nothing to send, now or later.
    pub(super) fn is_idle(&self) -> bool {
        self.is_open() && self.unacknowledged.is_empty()
    }

    pub(super) fn stored(&self) -> u64 {
        self.stored.unwrap_or(0)
    }

    /// Returns whether records are waiting for room in the window.
    pub(super) const fn is_full(&self) -> bool {
        self.sent_locks >= WINDOW_LOCKS
    }

    /// Appends a record, and returns the number of records so far.
    pub(super) fn push(&mut self, record: Record) -> u64 {
        self.unacknowledged.push_back(record);
        self.stored() + self.unacknowledged.len() as u64
    }

    /// Makes all records so far due, so that the next [`send`](Self::send) takes them.
    pub(super) fn flush(&mut self) {
        self.due = self.stored() + self.unacknowledged.len() as u64;
    }

    pub(super) fn acknowledge(&mut self, count: u64) {
        let newly = count.saturating_sub(self.stored());
        let newly = (newly as usize).min(self.unacknowledged.len());
        if newly == 0 && self.is_open() {
            return;
        }
        self.stored = Some(self.stored() + newly as u64);
        let locks = self.unacknowledged.drain(..newly).map(|it| locks_in(&it));
        self.sent_locks = self.sent_locks.saturating_sub(locks.sum());
        self.sent = self.sent.saturating_sub(newly);
        self.waits_since = None;
    }

    /// Sends the records that are due and fit the window.
    #[inline]
    pub(super) fn send(&mut self, now: Tick, outbox: &mut Vec<(ServerId, BackupMessage)>) {
        if !self.is_open() || self.stored() < self.due {
            self.send_due(now, outbox);
        }
    }

    fn send_due(&mut self, now: Tick, outbox: &mut Vec<(ServerId, BackupMessage)>) {
        if self.waits_since.is_none() {
            (self.waits_since, self.resend_at) = (Some(now), now.plus(RESEND_US));
        }
        let resends = self.resend_at <= now;
        if resends {
            (self.sent, self.sent_locks, self.resend_at) = (0, 0, now.plus(RESEND_US));
        }
        let first = self.stored() + self.sent as u64;
        let mut records = Vec::new();
        while let Some(record) = self.unacknowledged.get(self.sent)
            && self.stored() + (self.sent as u64) < self.due
            && !self.is_full()
        {
            self.sent += 1;
            self.sent_locks += locks_in(record);
            records.push(record.clone());
        }
        if resends || !records.is_empty() {
            let feed = self.id;
            let message = BackupMessage::Records {
                feed,
                first,
                records,
            };
            outbox.push((self.server, message));
        }
    }
}

/// For each slot in which a session has come back: the epoch of the next recovery, and how long it waits for claims.
pub(super) type Patience = BTreeMap<SlotId, (Epoch, u64)>;

/// One recovery's search for copies.
#[derive(Debug)]
pub(in crate::machine) struct Fetch {
    pub(super) began: Tick,
    pub(super) patience_us: u64,
    pub(super) first_asked: Option<Tick>,
    pub(super) ask_at: Tick,
    /// The servers that have none of the missing copies.
    pub(super) exhausted: BTreeSet<ServerId>,
    /// The copies that have arrived. `None` replaces a copy that was offered to the master.
    pub(super) copies: BTreeMap<SessionId, Option<Vec<Claim>>>,
}

/// The live sessions whose locks a master has taken from copies.
#[derive(Debug, Default)]
pub(in crate::machine) struct StandIns {
    /// When each copy was used.
    pub(super) since: BTreeMap<SessionId, Tick>,
    pub(super) any_back: bool,
}

impl StandIns {
    pub(in crate::machine) fn any(&self) -> bool {
        !self.since.is_empty()
    }

    pub(super) const fn any_back(&self) -> bool {
        self.any_back
    }

    #[inline]
    pub(in crate::machine) fn has(&self, session: SessionId) -> bool {
        self.since.contains_key(&session)
    }

    pub(in crate::machine) fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.since.keys().copied()
    }
}

/// What one master has sent to the backup. It exists from the first record until the copies can no longer be used.
#[derive(Debug)]
pub(in crate::machine) struct SlotBackup {
    pub(super) feed: FeedId,
    /// The sessions whose locks are copied.
    pub(super) sessions: BTreeSet<SessionId>,
    /// The dead sessions among them that need no further final copy.
    pub(super) finals: BTreeSet<SessionId>,
    /// The number of the feed's records that the backup must have before this slot's next event is sent.
    pub(super) required: u64,
    pub(super) delayed: VecDeque<Delayed>,
}

impl SlotBackup {
    /// Returns whether an event for `session` is delayed. Returns true for a long queue too, instead of scanning it.
    pub(super) fn may_delay_event_for(&self, session: SessionId) -> bool {
        const SCANNED_MAX: usize = 16;
        self.delayed.len() > SCANNED_MAX || self.delayed.iter().any(|it| it.session == session)
    }
}

/// An event that waits for the backup.
#[derive(Debug)]
pub(super) struct Delayed {
    pub(super) required: u64,
    pub(super) session: SessionId,
    pub(super) event: Event,
    pub(super) lazy: bool,
}

/// The state of all three roles. Except for the final copies, it lasts for one incarnation of the server.
#[derive(Debug, Default)]
pub(in crate::machine) struct Backups {
    /// Whether a slot has ever had a copy or used one. If not, events skip the checks in this module.
    pub(in crate::machine) is_used: bool,
    pub(super) feed: Option<Feed>,
    pub(super) feeds_begun: u64,
    /// The processes that did not reply, and when they may be chosen as the backup again.
    pub(super) avoided: BTreeMap<Incarnation, Tick>,
    /// The sessions whose streams come from this server's own host.
    pub(super) local: BTreeSet<SessionId>,
    /// Whether the slots may have to begin or discard copies.
    pub(super) review_due: bool,
    /// Whether a dead session may lack a final copy.
    pub(super) finals_due: bool,
    /// The slots with events that wait for the current feed.
    pub(super) delaying: BTreeSet<Key>,
    pub(super) store: Store,
    pub(super) patience: Patience,
    pub(super) outbox: Vec<(ServerId, BackupMessage)>,
}

impl Backups {
    /// Forgets everything but the final copies, because the server has been declared lost.
    pub(in crate::machine) fn restart(&mut self) {
        *self = Self {
            store: self.store.take_finals(),
            ..Self::default()
        };
    }

    pub(in crate::machine) const fn review(&mut self) {
        self.review_due = true;
    }

    /// Returns whether any work needs the next tick.
    pub(in crate::machine) fn is_busy(&self) -> bool {
        let feed_is_busy = |feed: &Feed| self.review_due || self.finals_due || !feed.is_idle();
        self.feed.as_ref().is_some_and(feed_is_busy) || self.store.has_garbage()
    }
}

/// How soon a message without a reply is sent again.
pub(super) const RESEND_US: u64 = 50_000;
