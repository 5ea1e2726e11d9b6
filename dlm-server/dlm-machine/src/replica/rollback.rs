//! Detects a *rollback*, in which a server's storage has been replaced by an older copy. This happens, for example,
//! when a virtual machine is restored from a snapshot of its system disk.
//!
//! Raft assumes that a server never loses what it has acknowledged. After a rollback, the `raft` crate would panic, or
//! apply entries that differ from the leader's. The older copy is intact in itself, so only a message from a leader can
//! reveal the rollback. Each check here tests an invariant of Raft, so an ordinary crash never triggers one.

use raft::Raft;
use raft::eraftpb::{Message, MessageType};

use super::log_view::LogView;

/// Whose storage was rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rollback {
    /// This server lacks entries that it has acknowledged.
    Ours,
    /// The leader lacks entries that this server has seen committed. It must have been elected by servers that lost
    /// these entries.
    Others,
}

/// Compares the leaders' messages with what this server remembers.
pub(super) struct RollbackCheck {
    /// The last term in which this server may have acknowledged entries.
    acknowledged_in: u64,
    pub(super) found: Option<Rollback>,
}

impl RollbackCheck {
    /// Starts with the stored term, because a term is on the disk before any acknowledgement in it is sent.
    pub(super) const fn new(term_on_disk: u64) -> Self {
        Self {
            acknowledged_in: term_on_disk,
            found: None,
        }
    }

    pub(super) fn sending(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject {
            self.acknowledged_in = self.acknowledged_in.max(message.term);
        }
    }

    pub(super) fn received(&mut self, raft: &Raft<LogView>, message: &Message) {
        match message.get_msg_type() {
            MessageType::MsgHeartbeat if self.has_forgotten(raft, message) => {
                self.found = Some(Rollback::Ours);
            }
            MessageType::MsgAppend if contradicts_commits(raft, message) => {
                self.found = Some(Rollback::Others);
            }
            _ => {}
        }
    }

    /// Checks a heartbeat's commit index, which never exceeds what this server has acknowledged to that leader.
    /// Checking the log's length is not enough, because the older copy may end in entries that were replaced later.
    fn has_forgotten(&self, raft: &Raft<LogView>, heartbeat: &Message) -> bool {
        heartbeat.commit > raft.raft_log.last_index()
            || heartbeat.commit > 0 && heartbeat.term > self.acknowledged_in
    }
}

/// Checks that a leader which is not outdated has the entries that this server knows to be committed.
fn contradicts_commits(raft: &Raft<LogView>, append: &Message) -> bool {
    let log = &raft.raft_log;
    let differs = |(index, term)| match log.term(index) {
        Ok(ours @ 1..) => ours != term,
        // A snapshot has replaced the entry, but terms never decrease along a log.
        _ => log.term(log.committed).is_ok_and(|last| last < term),
    };
    let entries = append.entries.iter().map(|entry| (entry.index, entry.term));
    let all = entries.chain([(append.index, append.log_term)]);
    let mut committed = all.filter(|&(index, term)| index <= log.committed && term > 0);
    append.term >= raft.term && committed.any(differs)
}
