//! Turns the `raft` crate's `Ready` batches into the replica's actions, in an order that is safe to execute.
//!
//! This is the only module that implements the contract of `Ready`. Entries, state and snapshots are written to disk in
//! the order of the batches. A leader's messages may be sent before that write, and all other messages only after it.
//! An entry is applied only once it is committed *and* on this server's disk.
//!
//! # Heartbeat responses do not wait for the disk
//!
//! A leader renews leases only after a *quorum round*, in which a majority responds to its heartbeat. If those
//! responses waited for pending writes, slow disks would let leases expire. So **a heartbeat response whose term is
//! already on disk is sent immediately**.
//!
//! This is safe because the leader concludes only one thing from the response: this server had not helped to elect
//! another leader when the round began. Pending writes of entries cannot make that false; only votes can. A vote for a
//! later term is never sent before it is on disk. A vote for an earlier term could be cast only if a crash made this
//! server forget the current term, which is why the term must be on disk.
//!
//! # The commit index is not synced
//!
//! The commit index is written without a sync. A restarted server may therefore have forgotten that a membership change
//! was committed, and use the previous membership. That is safe if the server is only one change behind, because the
//! majorities of two memberships that differ by one change always have a server in common.
//!
//! The server cannot be more than one change behind its own log. A leader proposes a change only after it has applied
//! the previous change, so the message with the new entry also carries a commit index that covers the previous change.
//! The server writes that index no later than the entry, and a crash never keeps a later write while losing an earlier
//! one.

use dlm_core::{LogIndex, ServerId, Tick};
use raft::StateRole;
use raft::eraftpb::{Entry, EntryType, MessageType};

use super::action::Sending;
use super::envelope;
use super::log_view::from_raft;
use super::propose::from_entry;
use super::{Action, Context, Dropped, Persisting, Replica, Role};
use crate::members::MemberChange;
use crate::storage::{HardState, Snapshot, Write};

impl Replica {
    /// Appends the actions for all pending readies to `out`.
    pub(super) fn drain(&mut self, now: Tick, out: &mut Vec<Action>) {
        self.report_role(out);
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            let number = ready.number();
            let hard = ready.hs().map(|hard| HardState {
                term: hard.get_term(),
                vote: hard.get_vote(),
                commit: hard.get_commit(),
            });
            let snapshot = match ready.snapshot() {
                snapshot if snapshot.is_empty() => None,
                snapshot => Some(from_raft(snapshot).expect("snapshot checked on arrival")),
            };
            let write = Write {
                number: 0,
                sync: ready.must_sync(),
                hard,
                snapshot,
                restart: None,
                compact: None,
                entries: ready.take_entries(),
            };
            // `send_now` collects the messages that go out at once, and `send_later` those that wait for the write.
            let mut send_now = self.wrap(now, ready.take_messages());
            let (at_once, then): (Vec<_>, Vec<_>) = ready
                .take_persisted_messages()
                .into_iter()
                .partition(|one| {
                    let answers = one.get_msg_type() == MessageType::MsgHeartbeatResponse;
                    answers && one.term == self.term_on_disk
                });
            let send_later = self.wrap(now, then);
            send_now.extend(self.wrap(now, at_once));
            let committed = ready.take_committed_entries();
            let reads = ready.take_read_states();
            let restored = write.snapshot.clone();
            self.persist(number, write, send_later, out, |raw| {
                raw.advance_append_async(ready);
            });
            out.extend(send_now.into_iter().map(Action::from));
            if let Some(snapshot) = restored {
                self.restored(snapshot, out);
            }
            for entry in committed {
                self.apply(entry, out);
            }
            self.advance_applied();
            for read in reads {
                self.read_confirmed(&read.request_ctx, read.index);
            }
            self.override_timeout();
            self.report_role(out);
        }
        self.answer_reads(out);
        self.want_snapshot(out);
    }

    /// Emits the write of the ready with number `ready`, and holds back the messages in `then` until it is on disk. If
    /// there is nothing to write, they wait only for earlier writes. `advance` hands the ready back to `raft`.
    fn persist(
        &mut self,
        ready: u64,
        mut write: Write,
        then: Vec<Sending>,
        out: &mut Vec<Action>,
        advance: impl FnOnce(&mut raft::RawNode<super::LogView>),
    ) {
        let view = self.raw.mut_store();
        if let Some(hard) = write.hard {
            view.set_hard(hard);
        }
        if let Some(snapshot) = &write.snapshot {
            write.restart = Some(view.restart(snapshot.clone()));
        }
        view.append(&write.entries);
        let empty = write.hard.is_none() && write.snapshot.is_none() && write.entries.is_empty();
        advance(&mut self.raw);
        let term = write.hard.map(|hard| hard.term);
        if !empty {
            self.written += 1;
            write.number = self.written;
            out.push(Action::Persist(write));
        } else if self.persisting.is_empty() {
            self.raw.on_persist_ready(ready);
            out.extend(then.into_iter().map(Action::from));
            return;
        }
        let number = self.written;
        self.persisting.push_back(Persisting {
            number,
            ready: Some(ready),
            term,
            then,
        });
    }

    /// Records that the writes up to `number` are on disk, and sends the messages that waited for them.
    pub(super) fn persisted(&mut self, number: u64, out: &mut Vec<Action>) {
        while let Some(first) = self.persisting.front() {
            if first.number > number {
                break;
            }
            let done = self.persisting.pop_front().expect("a pending write");
            self.term_on_disk = done.term.unwrap_or(self.term_on_disk);
            if let Some(ready) = done.ready {
                self.raw.on_persist_ready(ready);
            }
            out.extend(done.then.into_iter().map(Action::from));
        }
        self.advance_applied();
    }

    /// Reports the applied index to `raft`, capped at the persisted index. Entries are emitted only once they are on
    /// disk, but a snapshot is emitted at once and must not be reported until it is on disk.
    fn advance_applied(&mut self) {
        let persisted = self.raw.raft.raft_log.persisted;
        self.raw.advance_apply_to(self.applied.min(persisted));
    }

    /// Wraps outgoing messages in their envelopes, and records when each snapshot is sent.
    fn wrap(&mut self, now: Tick, messages: Vec<raft::eraftpb::Message>) -> Vec<Sending> {
        let mut sent = Vec::with_capacity(messages.len());
        for mut message in messages {
            self.last_round.sending(now, &mut message);
            self.witness.sending(now, &mut message);
            self.rollback.sending(&message);
            if message.get_msg_type() == MessageType::MsgSnapshot {
                self.snapshots_out.insert(message.to, now);
            }
            sent.extend(envelope::wrap(self.identity, self.members(), &message));
        }
        sent
    }

    /// Replaces the state with the snapshot's.
    pub(super) fn restored(&mut self, snapshot: Snapshot, out: &mut Vec<Action>) {
        let index = snapshot.index;
        self.applied = index;
        self.applied_bytes = 0;
        self.snapshot_asked = false;
        self.members.clear();
        self.members.insert(index, snapshot.members.clone());
        self.drop_proposals(index, Dropped::Unknown, out);
        let index = LogIndex(index);
        out.push(Action::Restore {
            index,
            bytes: snapshot.data,
        });
        out.push(Action::MembershipChanged {
            index,
            members: snapshot.members,
            context: None,
        });
    }

    fn apply(&mut self, entry: Entry, out: &mut Vec<Action>) {
        let index = LogIndex(entry.index);
        self.drop_proposals(entry.index - 1, Dropped::Overwritten, out);
        let proposed = self.proposals.remove(&entry.index);
        let context = match proposed {
            Some((term, context)) if term == entry.term => Some(context),
            Some((_, context)) => {
                let why = Dropped::Overwritten;
                out.push(Action::ProposalDropped { context, why });
                None
            }
            None => None,
        };
        self.applied = entry.index;
        self.applied_bytes += entry.data.len();
        match entry.entry_type {
            EntryType::EntryNormal if entry.data.is_empty() => {}
            EntryType::EntryNormal => {
                let bytes = entry.data.to_vec();
                out.push(Action::Apply {
                    index,
                    bytes,
                    context,
                });
            }
            EntryType::EntryConfChange => self.apply_change(index, &entry.data, context, out),
            // Two-step changes (joint consensus) are never proposed.
            EntryType::EntryConfChangeV2 => {}
        }
    }

    /// Applies a membership change if it is valid. Every server checks it against the same members, so either all of
    /// them apply it or none does.
    fn apply_change(
        &mut self,
        index: LogIndex,
        data: &[u8],
        context: Option<Context>,
        out: &mut Vec<Action>,
    ) {
        let mut members = self.members().clone();
        let checked = from_entry(data).and_then(|(raft, change)| {
            members.check(change).ok()?;
            Some((raft, change))
        });
        if let Some((raft, change)) = checked {
            self.raw
                .apply_conf_change(&raft)
                .expect("the change was checked");
            members.apply(change);
            let added_at = &mut self.raw.mut_store().added_at;
            added_at.retain(|server, _| members.member(*server).is_some());
            if let MemberChange::AddLearner { server, .. } = change {
                added_at.insert(server, index.0);
            }
            self.members.insert(index.0, members.clone());
            let us = self.identity.server;
            if matches!(change, MemberChange::Remove { server } if server == us) {
                self.leave(out);
            }
        }
        out.push(Action::MembershipChanged {
            index,
            members,
            context,
        });
    }

    /// Handles this server's removal, after which it receives no more messages. A leader does not remove itself, but
    /// the previous leader may have proposed the removal. The leader must then step down: otherwise `raft` would keep
    /// sending heartbeats while refusing proposals, and the other servers would wait for it forever.
    fn leave(&mut self, out: &mut Vec<Action>) {
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader {
            raft.become_follower(raft.term, 0);
        }
        self.drop_proposals(u64::MAX, Dropped::Unknown, out);
    }

    /// Reports all pending proposals with an index up to `up_to` as dropped.
    fn drop_proposals(&mut self, up_to: u64, why: Dropped, out: &mut Vec<Action>) {
        while let Some(first) = self.proposals.first_entry() {
            if *first.key() > up_to {
                break;
            }
            let (_, context) = first.remove();
            out.push(Action::ProposalDropped { context, why });
        }
    }

    /// Records that a read's quorum round has succeeded. `index` was the commit index when the read began.
    fn read_confirmed(&mut self, number: &[u8], index: u64) {
        let number = number.try_into().map(u64::from_le_bytes);
        let context = number.ok().and_then(|number| self.reads.remove(&number));
        if let Some(context) = context {
            self.reads_waiting.push_back((index, context));
        }
    }

    /// Completes the confirmed reads whose commit index has been applied.
    fn answer_reads(&mut self, out: &mut Vec<Action>) {
        while let Some(&(index, context)) = self.reads_waiting.front() {
            if index > self.applied {
                break;
            }
            self.reads_waiting.pop_front();
            let index = LogIndex(index);
            out.push(Action::ReadReady { context, index });
        }
    }

    /// Reports a change of the role, term or leader, if any, which also fails the reads that are not confirmed yet.
    fn report_role(&mut self, out: &mut Vec<Action>) {
        let raft = &self.raw.raft;
        let role = match raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        };
        let leader = (raft.leader_id != 0).then_some(ServerId(raft.leader_id));
        let current = (role, raft.term, leader);
        if current == self.role {
            return;
        }
        self.role = current;
        if role != Role::Leader {
            self.snapshots_out.clear();
        }
        // Quorum rounds for reads do not carry over to another term's leader.
        let reads = std::mem::take(&mut self.reads).into_values();
        out.extend(reads.map(|context| Action::ReadDropped { context }));
        out.push(Action::RoleChanged {
            role,
            term: current.1,
            leader,
        });
    }

    /// Asks the caller for a snapshot if the log has grown long, or if another server needs a newer one.
    fn want_snapshot(&mut self, out: &mut Vec<Action>) {
        let view = self.raw.store();
        let since = self.applied - view.snapshot.index;
        let long = since >= self.config.snapshot_entries
            || self.applied_bytes >= self.config.snapshot_bytes;
        if !self.snapshot_asked && since > 0 && (long || view.wanted.take()) {
            self.snapshot_asked = true;
            let index = LogIndex(self.applied);
            out.push(Action::SnapshotWanted { index });
        }
    }
}
