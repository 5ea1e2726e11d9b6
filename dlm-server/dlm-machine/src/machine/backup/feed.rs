//! Chooses a master's backup, and delivers records to it in order, although messages may be lost.
//!
//! The records for one backup form a *feed*. They are numbered, and the backup acknowledges how many it has. The master
//! resends the unacknowledged ones after a timeout (go-back-N). A new feed begins with an empty message, and carries
//! records only after the backup has replied to it. So a master never waits for a server that is too old to be a backup.
//!
//! A message costs far more than a record. So a record for which no client waits, such as that of a quiet unlock, stays
//! in the feed until a client waits for a later record, or until the next tick.

use std::collections::VecDeque;

use dlm_core::cluster::{Master, Role};
use glockwork_proto::internal::backup::FeedId;

use super::host_of;
use super::state::Feed;
use crate::machine::ServerMachine;

/// A master abandons a backup that has acknowledged nothing for this long. A dead backup is usually declared lost
/// sooner, so this timeout is for a broken link between two servers.
const SILENT_US_MAX: u64 = 1_000_000;

/// How long an abandoned backup is not chosen again.
const AVOID_US: u64 = 10_000_000;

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
