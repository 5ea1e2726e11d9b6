//! Chooses a master's backup, and delivers records to it in order, although messages may be lost.
//!
//! The records for one backup form a *feed*. They are numbered, and the backup acknowledges how many it has. The master
//! resends the unacknowledged ones after a timeout (go-back-N). A new feed begins with an empty message, and carries
//! records only after the backup has replied to it. So a master never waits for a server that is too old to be a backup.
//!
//! A message costs far more than a record. So a record for which no client waits, such as that of a quiet unlock, stays
//! in the feed until a client waits for a later record, or until the next tick.
//!
//! This file and `mod.rs` import each other, because together they form one `impl ServerMachine`.

use std::collections::VecDeque;

use dlm_core::cluster::{Master, Role};
use dlm_core::{ServerId, Tick};
use glockwork_proto::internal::backup::{BackupMessage, CopyChange, FeedId, Record};

use super::{RESEND_US, host_of};
use crate::machine::ServerMachine;

/// A master abandons a backup that has acknowledged nothing for this long. A dead backup is usually declared lost
/// sooner, so this timeout is for a broken link between two servers.
const SILENT_US_MAX: u64 = 1_000_000;

/// How long an abandoned backup is not chosen again.
const AVOID_US: u64 = 10_000_000;

/// No further message is sent while this many locks are sent but unacknowledged. It is also the size of a full message.
const WINDOW_LOCKS: usize = 4096;

#[derive(Debug)]
pub(super) struct Feed {
    pub(super) id: FeedId,
    pub(super) server: ServerId,
    /// The number of acknowledged records, or `None` until the backup's first reply.
    stored: Option<u64>,
    unacknowledged: VecDeque<Record>,
    /// The number of records that are acknowledged or have to be sent now.
    due: u64,
    /// How many of the unacknowledged records were sent, and how many locks they have.
    sent: usize,
    sent_locks: usize,
    /// Since when the master has been waiting for the backup without progress.
    waits_since: Option<Tick>,
    resend_at: Tick,
}

fn locks_in(record: &Record) -> usize {
    match &record.change {
        CopyChange::Begin(claims) => claims.len().max(1),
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

impl ServerMachine {
    /// Abandons a backup that does not reply, and begins a feed if there is none.
    pub(super) fn tend_feed(&mut self) {
        let now = self.now;
        let is_silent = |feed: &mut Feed| {
            let since = feed.waits_since;
            since.is_some_and(|since| now.since(since) >= SILENT_US_MAX)
        };
        if let Some(feed) = self.backups.feed.take_if(is_silent) {
            let avoided = &mut self.backups.avoided;
            avoided.insert(feed.id.backup, now.plus(AVOID_US));
            // The slots that have copies there now ask for new epochs.
            self.proposals.hurry();
        }
        if self.backups.feed.is_none()
            && let Some(master) = self.incarnation
            && let Some(chosen) = self.choose_backup()
        {
            self.backups.feeds_begun += 1;
            self.backups.feed = Some(Feed {
                id: FeedId {
                    master,
                    backup: chosen.incarnation,
                    number: self.backups.feeds_begun,
                },
                server: chosen.server,
                stored: None,
                unacknowledged: VecDeque::new(),
                due: 0,
                sent: 0,
                sent_locks: 0,
                waits_since: Some(now),
                resend_at: now,
            });
        }
    }

    /// Chooses a running server on another host. It takes the next higher id, so that the backups form a ring.
    fn choose_backup(&self) -> Option<Master> {
        let own = host_of(&self.config.peer_endpoint);
        let candidates = self.state.running().filter(|other| {
            let server = &self.state.servers()[&other.server];
            let avoided_until = self.backups.avoided.get(&other.incarnation);
            other.server != self.config.server
                && server.role != Role::Leaving
                && host_of(&server.peer_endpoint) != own
                && avoided_until.is_none_or(|&until| until <= self.now)
        });
        candidates.min_by_key(|other| (other.server < self.config.server, other.server))
    }
}
