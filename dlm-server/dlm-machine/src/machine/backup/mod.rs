//! Keeps a copy of some sessions' locks on another host, so that the death of one host blocks only its own locks.
//!
//! A lock exists in its holder and in the *master* of its *slot* (a shard of the resources). If the master is lost, the
//! slot begins a new *epoch*, whose master rebuilds the table from the sessions' *claims*. A session that has died with
//! the master makes no claims. Without a copy of its locks, the new master could grant nothing until that session has
//! been fenced.
//!
//! | file | role | job |
//! |---|---|---|
//! | `feed.rs` | master | choosing the backup, and delivering records to it in order |
//! | `sending.rs` | master | recording changes to locks, and delaying events until the backup has the records |
//! | `finals.rs` | master | making copies of dead sessions' locks that stay valid in all later epochs |
//! | `store.rs` | backup | keeping the copies, and handing them out |
//! | `fetching.rs` | next master | using a copy in place of an absent session's claims |
//!
//! Safety rests on three rules:
//!
//! 1. **No session learns of a change to a copied lock before the backup has it.** All later events of the slot wait,
//!    whichever session they are for. The copy therefore agrees with every other session's claims, including their
//!    fencing tokens and value blocks. Only a blocking callback need not wait, because no claim depends on it.
//! 2. **A master stops waiting only when the log shows that the copy cannot be used.** That is the case once the backup
//!    has been declared lost, or the slot has begun a planned move. If the slot is recovered instead, the waiting events
//!    are dropped, as if they had been lost with the master.
//! 3. **A backup hands out a copy only for the recovery that directly follows the copy's epoch**, and only after it has
//!    applied the log entry that began this recovery. From then on it ignores changes to the copy. If the backup was
//!    declared lost before that entry, it has already dropped its copies. Only a final copy is exempt from this rule.
//!
//! Without a usable copy, the slot waits for the session's claims, or until the session's locks are released.
//!
//! Releases are copied synchronously too. A copy that kept released locks would still exclude conflicts, but a stale
//! shared lock would pass its old fencing token on to new holders, and make an outdated value block count as valid.
//!
//! The copies are not stored in Raft, which would cost two disk syncs for each lock. They are not hashed into a Bloom
//! filter either, because a filter saves a message exactly as often as it blocks an unrelated lock.

mod feed;
mod fetching;
mod finals;
mod sending;
pub(super) mod state;
mod store;

use std::collections::BTreeSet;

use dlm_core::cluster::{Effect, Endpoint};
use dlm_core::{ServerId, SessionId, Tick};
use glockwork_proto::internal::backup::BackupMessage;

use super::ServerMachine;
use super::message::{Output, StreamId};
use store::COPY_LOCKS_MAX;

pub(super) use state::{Fetch, SlotBackup, StandIns};

/// The most sessions that a master copies, and the most for which a recovery asks.
const COPIED_SESSIONS_MAX: usize = 1024;

/// Returns the host in `host:port`.
fn host_of(endpoint: &Endpoint) -> &str {
    let text = endpoint.as_str();
    text.rsplit_once(':').map_or(text, |(host, _)| host)
}

impl ServerMachine {
    /// Notes that an open stream comes from this server's own host, so that its session's locks need a backup.
    pub fn note_local(&mut self, stream: StreamId) {
        if let Some(session) = self.streams.session_of(stream) {
            self.backups.review_due |= self.backups.local.insert(session);
        }
    }

    /// Returns the server that has agreed to be this server's backup.
    #[must_use]
    pub fn backup(&self) -> Option<ServerId> {
        let feed = self.backups.feed.as_ref().filter(|feed| feed.is_open());
        feed.map(|feed| feed.server)
    }

    /// Lists the live sessions without whose claims this server serves slots. Most of them have copies.
    #[must_use]
    pub fn absent_with_copies(&self) -> BTreeSet<SessionId> {
        let masters = self.masters.all.values();
        masters.flat_map(|it| it.stand_ins.sessions()).collect()
    }

    /// Takes the messages for other servers' [`step_backup`](Self::step_backup). Call it after every step.
    #[inline]
    pub fn take_backup_messages(&mut self) -> Vec<(ServerId, BackupMessage)> {
        if let Some(feed) = &mut self.backups.feed {
            feed.send(self.now, &mut self.backups.outbox);
        }
        std::mem::take(&mut self.backups.outbox)
    }

    /// Handles a message from another server, like [`step`](Self::step).
    pub fn step_backup(
        &mut self,
        now: Tick,
        from: ServerId,
        message: BackupMessage,
        out: &mut Vec<Output>,
    ) {
        self.begin_step(now, out);
        self.backup_message(from, message, out);
        self.settle(out);
    }
}

impl ServerMachine {
    fn backup_message(&mut self, from: ServerId, message: BackupMessage, out: &mut Vec<Output>) {
        let own = self.incarnation;
        let (store, state) = (&mut self.backups.store, &self.state);
        let reply = match message {
            BackupMessage::Records {
                feed,
                first,
                records,
            } if Some(feed.backup) == own => store.receive(state, feed, first, records),
            BackupMessage::Records { .. } => None,
            BackupMessage::Wanted { key, sessions } => store.hand_out(state, key, &sessions),
            BackupMessage::Stored {
                feed,
                count,
                valid_from,
            } => {
                // An acknowledgement that is not valid yet is ignored, so the records are sent again.
                if valid_from <= state.applied() {
                    self.records_stored(feed, count, out);
                }
                None
            }
            BackupMessage::Copies { key, copies } => {
                self.copies_received(from, key, copies);
                None
            }
        };
        if let Some(reply) = reply {
            self.send_backup(from, reply, out);
        }
    }

    fn send_backup(&mut self, to: ServerId, message: BackupMessage, out: &mut Vec<Output>) {
        if to == self.config.server {
            self.backup_message(to, message, out);
        } else {
            self.backups.outbox.push((to, message));
        }
    }

    pub(super) fn tick_backups(&mut self, out: &mut Vec<Output>) {
        self.backups.store.free_some();
        self.tend_feed();
        self.review_copies();
        self.finish_copies(out);
        if let Some(feed) = &mut self.backups.feed {
            feed.flush();
        }
        self.fetch_copies(out);
        self.check_stand_ins();
    }

    /// Applies the effect of a log entry to the copies.
    pub(super) fn backups_follow(&mut self, effect: &Effect, out: &mut Vec<Output>) {
        match *effect {
            Effect::IncarnationLost { incarnation, .. } => {
                self.backups.store.master_lost(incarnation);
                self.backups.avoided.remove(&incarnation);
                self.backups.feed.take_if(|it| it.id.backup == incarnation);
                self.backup_lost(incarnation, out);
            }
            Effect::SlotMoved { slot, .. } | Effect::SlotServes { slot, .. } => {
                self.backups.store.discard_unusable(&self.state, slot);
            }
            Effect::SessionDied { session, .. } | Effect::SessionPurged { session, .. } => {
                self.backups.local.remove(&session);
                self.backups.store.discard_finals(&self.state);
                self.backups.review();
            }
            _ => {}
        }
    }

    /// Returns whether the cluster has a server on another host than this one. If not, no server has a backup.
    fn spans_hosts(&self) -> bool {
        let own = host_of(&self.config.peer_endpoint);
        let mut servers = self.state.servers().values();
        servers.any(|server| host_of(&server.peer_endpoint) != own)
    }
}
