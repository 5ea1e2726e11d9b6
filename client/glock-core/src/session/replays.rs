//! Handles the cluster's requests that this session replay the filesystem journals of dead sessions.
//!
//! Each reply to a keepalive lists all replay requests (`ReplayOrder`). A server's hint that there are new requests
//! only triggers an immediate keepalive, so the loss of a hint or of the leader costs at most one keepalive period.
//!
//! **A stale replay request is never passed to the caller.** After a replay is reported, other sessions get the dead
//! session's locks, and a second replay would overwrite their writes. So if a keepalive was sent before the cluster
//! replied to the report, the session ignores the replay requests in that keepalive's reply, and sends another
//! keepalive.

use alloc::vec::Vec;

use dlm_core::cluster::{CommandRefusal, NamedReplay, ReplayOrder};
use dlm_core::{LockspaceId, SessionId, Tick};

use super::SessionMachine;
use super::call::Call;
use super::calls::Job;
use super::event::{Action, Outcome, Tag};

impl<T: Tag> SessionMachine<T> {
    /// Makes a keepalive due at once, to fetch new replay requests.
    pub(super) fn keep_alive_soon(&mut self, now: Tick) {
        self.replays.outdated = self.calls.is_pending(Job::KeepAlive);
        self.keepalive_at = now;
    }

    /// Passes the new replay requests in a keepalive's reply to the caller.
    pub(super) fn take_replays(
        &mut self,
        now: Tick,
        orders: Vec<ReplayOrder>,
        out: &mut Vec<Action<T>>,
    ) {
        if core::mem::take(&mut self.replays.outdated) {
            self.keepalive_at = now;
            return;
        }
        for order in orders {
            if self.replays.owed.insert((order.lockspace, order.dead)) {
                out.push(Action::ReplayWanted(order));
            }
        }
    }

    pub(super) fn report_replay(
        &mut self,
        now: Tick,
        tag: T,
        lockspace: LockspaceId,
        dead: SessionId,
    ) {
        let (by, nonce) = (self.id, self.config.nonce);
        let replay = NamedReplay {
            dead,
            lockspace,
            by,
        };
        let job = Job::Replayed(self.next_job, lockspace, dead);
        self.call_for(now, tag, job, Call::Replayed { replay, nonce });
    }

    /// Completes a report that the cluster has accepted.
    pub(super) fn replay_reported(
        &mut self,
        job: Job,
        replay: (LockspaceId, SessionId),
        out: &mut Vec<Action<T>>,
    ) {
        self.replays.owed.remove(&replay);
        self.replays.outdated |= self.calls.is_pending(Job::KeepAlive);
        let answer = Outcome::Replayed;
        self.answer_caller(job, answer, out);
    }

    /// Handles a refused report. A replay request remains in effect while this session is alive. So if the cluster no
    /// longer has the request, an earlier attempt to report succeeded and its reply was lost.
    pub(super) fn replay_refused(
        &mut self,
        job: Job,
        replay: (LockspaceId, SessionId),
        why: CommandRefusal,
        out: &mut Vec<Action<T>>,
    ) {
        if why == CommandRefusal::NoSuchReplay && self.replays.owed.contains(&replay) {
            self.replay_reported(job, replay, out);
        } else {
            self.refuse_caller(job, why, out);
        }
    }
}
