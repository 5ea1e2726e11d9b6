//! Bulk removal of locks from the lock table, such as when a session or one of its tasks ends. A *sweep* scans a
//! session's locks and removes some or all of them. It handles one lock at a time, so that it can be interrupted. A
//! held `PERSISTENT` lock is not removed when its task (its *owner*) ends, but becomes an *orphan*.

use alloc::collections::{BTreeMap, VecDeque};

use super::LockTable;
use super::state::{BackgroundJob, Scope, Sweep};
use crate::flags::RequestFlags;
use crate::ids::{OpId, SessionId, Tick};
use crate::link::Event;
use crate::outputs::{Change, Outputs};
use crate::resource::lock::{Lock, LockFlags, LockKey};
use crate::resource::{Resource, ResourceFlags};

impl LockTable {
    /// Returns whether the session has no locks and no pending sweep.
    pub(super) fn has_nothing(&self, session: SessionId) -> bool {
        let known = self.sessions.get(&session);
        known.is_none_or(|it| it.locks == 0 && it.sweeps == 0)
    }

    pub(crate) fn start_sweep(
        &mut self,
        session: SessionId,
        scope: Scope,
        op: Option<OpId>,
        out: &mut Outputs,
    ) {
        let sweep = Sweep {
            session,
            scope,
            op,
            next: None,
            removed: 0,
            called: BTreeMap::new(),
            grants_pending: VecDeque::new(),
        };
        let is_done = self.has_nothing(session);
        if let Some(known) = self.sessions.get_mut(&session) {
            known.sweeps += 1;
            if let Scope::Lockspace(lockspace) = scope {
                known.lockspaces.remove(&lockspace);
            }
        }
        if is_done {
            self.end_sweep(&sweep, out);
        } else {
            self.background.push_back(BackgroundJob::Sweep(sweep));
        }
    }

    /// Does one step of a sweep: visits the next lock or, after the last, reconsiders the waiters of one resource in
    /// `grants_pending`. Returns whether there is more to do.
    pub(super) fn sweep(&mut self, now: Tick, sweep: &mut Sweep, out: &mut Outputs) -> bool {
        self.locks.touch();
        let oldest = || self.sessions.get(&sweep.session)?.oldest;
        if let Some(key) = sweep.next.unwrap_or_else(oldest) {
            // A new orphan moves to the end of the list. When the scan reaches it again, it is no longer in the scope.
            sweep.next = Some(self.locks[key].newer);
            if self.is_in_scope(sweep.scope, key) {
                self.remove_or_orphan(now, sweep, key, out);
            }
        } else if let Some(place) = sweep.grants_pending.pop_front() {
            // If the waiters were the session's own, the sweep has removed them too. The resource may then be gone, and
            // its key reused for another one, so check the flag.
            let resource = self.resources.get(place);
            if resource.is_some_and(|it| it.flags.contains(ResourceFlags::GRANTS_PENDING)) {
                self.resources[place]
                    .flags
                    .remove(ResourceFlags::GRANTS_PENDING);
                self.on_resource(now, place, out, Resource::settle);
            }
        } else {
            self.end_sweep(sweep, out);
            return false;
        }
        true
    }

    fn end_sweep(&mut self, sweep: &Sweep, out: &mut Outputs) {
        let (session, locks) = (sweep.session, sweep.removed);
        if matches!(sweep.scope, Scope::Session { .. }) {
            self.sessions.remove(&session);
        } else if let Some(known) = self.sessions.get_mut(&session) {
            known.sweeps -= 1;
        }
        out.events
            .extend(sweep.op.map(|op| (session, Event::Purged { op, locks })));
    }

    fn is_in_scope(&self, scope: Scope, key: LockKey) -> bool {
        let lock = &self.locks[key];
        let is_orphan = lock.marks.contains(LockFlags::ORPHAN);
        let is_there = |lockspace| self.resources[lock.resource].lockspace == lockspace;
        match scope {
            Scope::Session { .. } => true,
            Scope::Owner(owner) => lock.owner == owner && !is_orphan,
            Scope::Orphans(lockspace, owner) => {
                is_orphan && owner.is_none_or(|it| it == lock.owner) && is_there(lockspace)
            }
            Scope::Lockspace(lockspace) => is_there(lockspace),
        }
    }

    /// Removes a lock, unless it stays as an orphan.
    fn remove_or_orphan(&mut self, now: Tick, sweep: &mut Sweep, key: LockKey, out: &mut Outputs) {
        let Lock {
            session,
            id,
            owner,
            flags,
            granted,
            resource: place,
            ..
        } = self.locks[key];
        let persists =
            matches!(sweep.scope, Scope::Owner(_)) && flags.contains(RequestFlags::PERSISTENT);
        let stays = persists && granted.is_some();
        self.lend(
            now,
            place,
            out,
            Some(&mut sweep.called),
            |resource, step| {
                if !stays {
                    let number = sweep.removed as usize;
                    step.trace(key, Change::Swept { number });
                }
                match sweep.scope {
                    _ if persists => resource.orphan(step, key),
                    Scope::Session { dirty } => {
                        // An ended session gets no events.
                        let sent = step.out.events.len();
                        resource.purge(step, key, dirty);
                        step.out.events.truncate(sent);
                        if resource.queue_length() > 0
                            && !resource.flags.contains(ResourceFlags::GRANTS_PENDING)
                        {
                            resource.flags.insert(ResourceFlags::GRANTS_PENDING);
                            sweep.grants_pending.push_back(place);
                        }
                    }
                    _ => {
                        resource.purge(step, key, true);
                        resource.settle(step);
                    }
                }
            },
        );
        if stays {
            self.unlink(key);
            self.link(key);
            out.events
                .push((session, Event::Orphaned { lock: id, owner }));
        } else {
            sweep.called.remove(&key);
            self.free_lock(now, key);
            sweep.removed += 1;
        }
    }
}
