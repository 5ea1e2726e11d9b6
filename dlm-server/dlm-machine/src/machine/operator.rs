//! Carries out two administrative commands (*orders* in the code) on a lock server: ending a wait that the deadlock
//! search chose, and purging a session's orphan locks for an operator. A *master* holds the lock table of one *slot*,
//! which is a shard of the resources.
//!
//! A server without a valid lease refuses both commands immediately. If the deadlock persists, the next search finds it
//! again.

use dlm_core::deadlock::Victim;
use dlm_core::link::Event;
use dlm_core::outputs::{Change, Trace};
use dlm_core::recovery::{PhaseName, SlotInput};
use dlm_core::{LockspaceId, Owner, SessionId, Status};

use super::ServerMachine;
use super::master_state::{Cause, Mastered, Purge, Work};
use super::message::{OrderId, OrderRefusal, Ordered, Output};
use super::per_slot::Key;

impl ServerMachine {
    /// Ends the victim's wait, if that same wait is still pending. A dead session's waits end with the session.
    pub(super) fn end_wait(&mut self, key: Key, victim: Victim, out: &mut Vec<Output>) -> Ordered {
        // Refuse also while the master has queued work, which may resolve the deadlock without a victim.
        if !self.lease.holds(self.now) || !self.is_idle(key) {
            return Ordered::Refused(OrderRefusal::NoLease);
        }
        if !self.serves(key) {
            return Ordered::Refused(OrderRefusal::NotMaster);
        }
        let Victim {
            session,
            lock,
            serial,
        } = victim;
        if !self.is_live(session) {
            return Ordered::NoSuchWait;
        }
        let input = SlotInput::EndWait {
            session,
            lock,
            serial,
        };
        self.start_master(key, input);
        let ended = self.outputs.table.events.iter().any(|(to, event)| {
            matches!(event, Event::Done(done)
                if (*to, done.lock, done.status) == (session, lock, Status::Deadlock))
        });
        let cause = Cause {
            session: Some(session),
            lazy_reply: None,
        };
        self.apply_outputs(key, cause, out);
        if ended {
            Ordered::WaitEnded
        } else {
            Ordered::NoSuchWait
        }
    }

    /// Purges a session's orphans in all slots that are served here.
    pub(super) fn purge_orphans(
        &mut self,
        order: OrderId,
        session: SessionId,
        lockspace: LockspaceId,
        owner: Option<Owner>,
        out: &mut Vec<Output>,
    ) {
        let known = self.state.sessions().get(&session);
        let refusal = match known {
            _ if !self.state.lockspaces().contains_key(&lockspace) => {
                Some(OrderRefusal::NoSuchLockspace)
            }
            None => Some(OrderRefusal::NoSuchSession),
            Some(known) if !known.is_live() => Some(OrderRefusal::SessionDead),
            Some(_) if !self.lease.holds(self.now) => Some(OrderRefusal::NoLease),
            Some(_) => None,
        };
        if let Some(why) = refusal {
            let outcome = Ordered::Refused(why);
            return out.push(Output::Ordered { order, outcome });
        }
        let keys = self.masters.all.keys().copied();
        let keys: Vec<Key> = keys.filter(|&key| self.serves(key)).collect();
        let purge = Purge {
            session,
            lockspace,
            owner,
            missing: keys.len(),
            locks: 0,
            slots: Vec::new(),
        };
        if keys.is_empty() {
            return out.push(purge.answer(order));
        }
        self.masters.purges.insert(order, purge);
        for key in keys {
            self.submit(key, Work::Purge(order), out);
        }
    }

    /// Starts a purge at a master that has nothing else to do.
    pub(super) fn start_purge(&mut self, key: Key, order: OrderId, out: &mut Vec<Output>) {
        let Some(&Purge {
            session,
            lockspace,
            owner,
            ..
        }) = self.masters.purges.get(&order)
        else {
            return;
        };
        let Some(mastered) = self.masters.all.get_mut(&key) else {
            return self.purge_ended(key, order, None, out);
        };
        mastered.purge = Some((order, session));
        let input = SlotInput::PurgeOrphans {
            session,
            lockspace,
            owner,
        };
        self.step_master(key, input, out);
        // A master that considers the session dead ignores the purge. If it is idle without having replied, count 0
        // locks.
        let idle = self
            .masters
            .all
            .get_mut(&key)
            .filter(|it| !it.master.is_busy());
        if idle.and_then(|it| it.purge.take()).is_some() {
            self.purge_ended(key, order, Some(0), out);
        }
    }

    /// Notifies a session of the orphans that an operator purged. Otherwise it would reassert them if this master were
    /// lost.
    pub(super) fn report_purged(&mut self, key: Key, out: &mut Vec<Output>) {
        if let Some((_, session)) = self.masters.all.get(&key).and_then(|it| it.purge) {
            let traces = self.outputs.table.traces.iter().flatten();
            let swept = traces.filter_map(|trace| match trace {
                Trace::Lock(view, Change::Swept { .. }) => Some(view.lock),
                _ => None,
            });
            for lock in swept.collect::<Vec<_>>() {
                self.notify(session, Some(key), Event::OrphanPurged { lock }, out);
            }
        }
    }

    /// Records one master's part of a purge. `locks` is `None` if the master was dropped before it finished.
    pub(super) fn purge_ended(
        &mut self,
        key: Key,
        order: OrderId,
        locks: Option<u32>,
        out: &mut Vec<Output>,
    ) {
        let Some(purge) = self.masters.purges.get_mut(&order) else {
            return;
        };
        if let Some(locks) = locks {
            purge.locks += u64::from(locks);
            purge.slots.push(key.0);
        }
        purge.missing -= 1;
        if purge.missing == 0 {
            let finished = self.masters.purges.remove(&order);
            out.extend(finished.map(|purge| purge.answer(order)));
        }
    }

    /// Returns whether this server serves the slot in that epoch, and knows of no later epoch.
    fn serves(&self, (slot, epoch): Key) -> bool {
        let serving = |it: &Mastered| it.master.phase() == PhaseName::Serving;
        let mastered = self.masters.all.get(&(slot, epoch));
        self.state.slot(slot).epoch == epoch && mastered.is_some_and(serving)
    }
}
