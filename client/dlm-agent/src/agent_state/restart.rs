//! Recovers [`AgentState`] after a restart of the agent, and after the loss of its session.
//!
//! After a restart, the journal shows which operations were in progress, but not whether the lock's master has applied
//! them. For example, the previous agent may have exited just before sending a request, or just after the master
//! granted it. The new agent therefore repeats each operation in a form that is correct in both cases:
//!
//! | operation in progress | mode reported to a new master meanwhile | repeated as |
//! |---|---|---|
//! | a request | NL | an unlock, then the request |
//! | a conversion | the mode that the lock holds in both cases | a cancel, then the conversion |
//! | an unlock, or the closing of the lock's handle | NL | the same operation |
//!
//! As a result, a waiting lock loses its place in the queue.
//!
//! If the session is lost, a program may keep a lock that is in NL, because that mode blocks no other lock. Before the
//! next operation on the lock, the agent *revives* the lock in the new session: it unlocks the lock and requests it
//! again, as in the first row of the table.

use dlm_core::cluster::Attest;
use dlm_core::recovery::surely_held;
use dlm_core::{LockId, LockspaceId, Mode, RequestFlags, ResourceName, Tick, ValueLength};
use dlm_socket::Reply;
use glock_core::session::{self, Identity, SavedLock, SavedSession};
use rustix::io::Errno;

use super::state::{AgentState, Awaited};
use crate::journal::Saved;
use crate::options::Policy;
use crate::records::{self, Grant, Lock, Operation, ReplyTo, Session};

impl Lock {
    /// Prepares to repeat a conversion whose owner (a program's handle) was closing. The master may have applied both
    /// the conversion and the owner's end. The conversion's flags have then decided whether the lock is an orphan, and
    /// ending the owner again would not cancel a wait. So the agent state repeats a conversion with `PERSISTENT` as a
    /// trylock, which cannot wait. Without that flag, it unlocks the lock instead.
    fn outlive_owner(&mut self) {
        let Some(op) = self.asking.as_mut().filter(|_| self.grant.is_some()) else {
            return;
        };
        let flags = records::flags(op.flags);
        if flags.contains(RequestFlags::PERSISTENT) {
            op.flags = (flags.difference(RequestFlags::CONVDEADLK) | RequestFlags::NOQUEUE).bits();
        } else {
            self.unlocking.get_or_insert_default();
            self.buffer = None;
        }
    }
}

impl AgentState {
    /// Continues with an earlier agent's records, which may be empty.
    pub(crate) fn restore(now: Tick, policy: Policy, saved: Saved) -> Self {
        let (mut machine, handles) = (saved.machine, saved.handles.into_values());
        let lease_us = machine.session.map_or(0, |session| session.lease_us);
        if let Some(session) = &mut machine.session {
            session.run += 1;
        }
        let mut agent_state = Self {
            policy,
            now,
            machine,
            handles: handles.map(|handle| (handle.owner(), handle)).collect(),
            serial: saved.serial,
            inherited: saved.serial,
            ..Self::default()
        };
        for mut lock in saved.locks.into_values() {
            lock.asking.iter_mut().for_each(|op| op.is_repeated = true);
            if agent_state.is_closing(lock.owner()) {
                lock.outlive_owner();
            }
            agent_state.table.put(lock);
        }
        agent_state.table.take_changed();
        for owner in agent_state.owners(|handle| handle.is_hold && !handle.is_closing) {
            let mut locks = agent_state
                .table
                .owned_by(owner)
                .filter_map(|id| agent_state.table.get(id));
            let is_held = locks.any(|lock| lock.grant.is_some() && lock.unlocking.is_none());
            // The earlier agent allowed the client to rely on the lock for at most one lease period.
            let until = now.plus(if is_held { lease_us } else { 0 });
            agent_state.detached.insert(owner, until);
        }
        agent_state
    }

    /// Returns the "accepted" reply of each call whose operation is under way, in case its program repeats the call.
    pub(crate) fn accepted(&self) -> impl Iterator<Item = ReplyTo> {
        self.table.iter().flat_map(|lock| {
            let ops = lock.asking.iter().chain(&lock.unlocking);
            let calls = ops.flat_map(|op| op.canceller.into_iter().chain([op.call]));
            calls.map(|call| ReplyTo {
                call,
                reply: Reply {
                    lock: lock.number,
                    ..Reply::default()
                },
                is_unclaimed: true,
                why: String::new(),
            })
        })
    }

    /// Returns the session to continue, if there is one.
    pub(crate) fn saved_session(&self) -> Option<SavedSession> {
        let session = self.machine.session?;
        let lockspaces = self.machine.spaces.iter().filter_map(|space| {
            let length = ValueLength::new(space.value_bytes as usize).ok()?;
            Some((LockspaceId(space.id?), length))
        });
        Some(SavedSession {
            identity: session.identity(),
            run: session.run,
            lockspaces: lockspaces.collect(),
            locks: self
                .table
                .iter()
                .filter_map(|lock| self.saved_lock(lock))
                .collect(),
        })
    }

    /// Describes a lock for the continued session, with the mode from the middle column of the table above.
    fn saved_lock(&self, lock: &Lock) -> Option<SavedLock> {
        let mut grant = session::Grant::from(&lock.grant.clone().unwrap_or_default());
        let held = grant.mode;
        let owner_ends = !lock.is_orphan && self.is_closing(lock.owner());
        let is_released = lock.unlocking.is_some() || (owner_ends && !lock.persists());
        let mut may_store = is_released;
        if let Some(op) = lock.asking.as_ref().filter(|_| lock.grant.is_some()) {
            let (wanted, flags) = (records::mode(op.mode)?, records::flags(op.flags));
            grant.mode = surely_held(held, wanted, flags);
            may_store |= held.is_down_to(wanted)
                && flags.intersects(RequestFlags::VALBLK | RequestFlags::IVVALBLK);
        }
        if is_released {
            grant.mode = Mode::Nl;
        }
        // The operation may have stored a value block. Count that store, so that if the master is lost before the
        // operation is repeated, the value becomes invalid instead of stale.
        grant.value_sequence += u64::from(may_store && held >= Mode::Pw);
        Some(SavedLock {
            lock: lock.id(),
            lockspace: LockspaceId(self.space(lock.space())?.id?),
            name: ResourceName::new(&lock.name).ok()?,
            owner: lock.owner(),
            orphan: lock.is_orphan || (owner_ends && lock.persists()),
            grant,
        })
    }

    /// Repeats the unfinished work once the session has joined: lock operations, closing handles, and opening or
    /// leaving lockspaces.
    pub(super) fn joined(&mut self, identity: Identity) {
        self.is_joined = true;
        self.machine
            .session
            .get_or_insert_with(|| Session::of(identity));
        let is_busy = |lock: &&Lock| lock.asking.is_some() || lock.unlocking.is_some();
        for lock in Vec::from_iter(self.table.iter().filter(is_busy).cloned()) {
            self.repeat(&lock);
        }
        for owner in self.owners(|handle| handle.is_closing) {
            self.end_owner(owner);
        }
        for space in self.machine.spaces.clone() {
            if space.is_leaving {
                self.leave(space.key());
            } else if space.id.is_none() && !space.is_lost {
                self.start_opening(space.key(), None);
            }
        }
    }

    fn repeat(&mut self, lock: &Lock) {
        if let Some(op) = &lock.unlocking {
            self.submit_unlock(lock, op.flags, Awaited::Unlock(lock.id()));
        } else if lock.grant.is_some() {
            self.submit_cancel(lock.id());
            self.submit_asking(lock, Awaited::Ask(lock.id()));
        } else {
            self.undo(lock);
        }
    }

    /// Requests the lock again after the unlock of `undo` has completed. Drops the lock instead if its owner has ended.
    pub(super) fn undone(&mut self, id: LockId) {
        self.undoing.remove(&id);
        let Some(lock) = self.table.take(id) else {
            return;
        };
        if lock.is_orphan || !self.is_open(lock.owner()) {
            return;
        }
        if lock.is_lost {
            let request = Operation {
                flags: RequestFlags::EXPEDITE.bits(),
                ..Operation::default()
            };
            let new = Lock {
                grant: None,
                asking: Some(Box::new(request)),
                ..*lock.clone()
            };
            self.undoing.insert(id);
            self.submit_asking(&new, Awaited::Revival(id));
        } else {
            self.submit_asking(&lock, Awaited::Ask(id));
        }
        self.put_back(lock);
    }

    /// Handles the reply to the request that revives an NL lock of a lost session.
    pub(super) fn revived(&mut self, id: LockId, grant: Option<Grant>) {
        self.undoing.remove(&id);
        if grant.is_some()
            && let Some(mut lock) = self.table.take(id)
        {
            (lock.grant, lock.is_lost) = (grant, false);
            self.put_back(lock);
        }
    }

    /// Returns an attestation (a statement that the session has stopped writing) if no program can have relied on its
    /// locks. The next session sends it, so that the lost session needs no fence.
    pub(crate) fn harmless_session(&self) -> Option<Attest> {
        let Identity { session, nonce, .. } = self.machine.session?.identity();
        let is_harmless = !self.table.iter().any(Lock::is_above_nl);
        is_harmless.then_some(Attest { session, nonce })
    }

    /// Returns whether the session can end without taking a lock from a program, or dropping an orphan that blocks
    /// other locks.
    pub(crate) fn is_unused(&self) -> bool {
        self.table
            .iter()
            .all(|lock| lock.is_orphan && !lock.excludes())
    }

    /// Gives up the session. If libdlm's programs had locks above NL in a lockspace, the agent state refuses their
    /// calls there until the lockspace is released. The other lockspaces continue in the next session.
    pub(super) fn lose(&mut self) {
        self.is_joined = false;
        self.machine.session = None;
        self.opening.clear();
        for awaited in std::mem::take(&mut self.awaited).into_values() {
            if let Awaited::Adoption(call) = awaited {
                self.refuse(call.id, Errno::NOTCONN);
            }
        }
        for mut space in std::mem::take(&mut self.machine.spaces) {
            let is_used_by_libdlm = |lock: &&Lock| lock.is_orphan || !self.is_hold(lock.owner());
            let locks = Vec::from_iter(self.table.in_space(space.key()).filter(is_used_by_libdlm));
            space.is_lost |= locks.iter().any(|lock| lock.is_above_nl());
            space.is_alarming |= space.is_lost && locks.iter().any(|lock| lock.is_guarded);
            let is_continued = space.creations > 0 && !space.is_lost;
            let kept = locks.into_iter().filter(|lock| {
                is_continued && lock.grant.is_some() && lock.unlocking.is_none() && !lock.is_orphan
            });
            let kept = Vec::from_iter(kept.map(|lock| Lock {
                grant: Some(Grant::default()),
                asking: None,
                flags: 0,
                is_guarded: false,
                is_lost: true,
                is_value_suspect: true,
                ..lock.clone()
            }));
            self.drop_locks(space.key(), Errno::NOTCONN);
            kept.into_iter()
                .for_each(|lock| self.table.put(Box::new(lock)));
            space.id = None;
            if space.creations > 0 {
                self.machine.spaces.push(space);
            }
        }
        self.used.clear();
        self.detached.clear();
        for owner in self.owners(|handle| handle.is_hold || handle.is_closing) {
            self.owner_ended(owner);
        }
    }
}
