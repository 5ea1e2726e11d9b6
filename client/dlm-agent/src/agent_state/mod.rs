//! The agent's state machine, which maps the calls of this host's programs onto the agent's single session.
//!
//! Programs expect the behavior of the kernel's DLM device, and they must keep their locks when the agent restarts. To
//! make both testable, [`AgentState`] does no I/O. The event loop in `serve.rs` passes it the programs' calls and the
//! session's reports, and journals each change, so that a restarted agent can resume the session.
//!
//! Programs call through libdlm, or through a `Hold` stream, which is a gRPC stream that holds one lock. Either way, a
//! program first opens a lockspace. The resulting *handle* owns the program's locks.
//!
//! | file | topic |
//! |---|---|
//! | `restart.rs` | recovery after a restart of the agent, and after the loss of the session |
//! | `spaces.rs` | creating, opening, closing and releasing lockspaces |
//! | `locks.rs` | operations on locks, and their completions |
//! | `state.rs` | the state machine's data |
//! | `table.rs` | the locks and their indexes |
//! | `simulation.rs` | a random test with programs and restarts, against a real lock table |
//!
//! This file passes each input to one of the first three files, and each of those uses only the files below it.
//!
//! The state machine knows every lock of this host, so it rejects an invalid call immediately, without asking the
//! servers. If it cannot decide a call yet, it *parks* the call, and retries it after each report from the session.

mod locks;
mod restart;
#[cfg(test)]
mod simulation;
mod spaces;
mod state;
mod table;

use std::collections::BTreeMap;
use std::mem::take;

use dlm_core::{Owner, Tick};
use dlm_locks::internal::Report;
use dlm_socket::{Call, Kind, Reply};
use rustix::io::Errno;

use crate::records::{Change, Handle, Lock, Space};
pub(crate) use state::{Action, AgentState, Caller, NO_RIGHT, refusal};
use state::{Awaited, Progress, Ticket};

/// How long a call may stay parked. Creating a lockspace must end even if no server responds.
const PARKED_US_MAX: u64 = 10_000_000;

#[derive(Debug)]
pub(crate) enum Input {
    Call(Box<Call>, Caller),
    /// No process has this handle open any more.
    Closed(Owner),
    Session(Report),
    /// The id of the session's cluster, if its servers have named it.
    Cluster(Option<u128>),
    SessionLost,
    Clock,
}

impl AgentState {
    pub(crate) fn step(&mut self, now: Tick, input: Input) {
        self.now = now;
        match input {
            Input::Call(call, caller) => self.try_call(now.plus(PARKED_US_MAX), *call, caller),
            Input::Closed(owner) => self.close(owner),
            Input::Session(Report::Joined(identity)) => self.joined(identity),
            Input::Session(Report::Blocking { lock, mode }) => self.blocking(lock, mode),
            Input::Session(Report::Purged(lock)) => self.purged(lock),
            Input::Session(Report::Answer {
                ticket,
                outcome,
                grant,
            }) => {
                let grant = grant.map(|grant| (*grant).into());
                match self.awaited.remove(&Ticket(ticket)) {
                    Some(Awaited::Open(space)) => self.opened(space, outcome),
                    Some(Awaited::Leave(space)) => self.forget_space(space),
                    Some(Awaited::OwnerEnd(owner)) => self.owner_ended(owner),
                    Some(Awaited::Ask(lock)) => self.asked(lock, outcome, grant),
                    Some(Awaited::Unlock(lock)) => self.unlocked(lock, outcome, grant),
                    Some(Awaited::Undo(lock)) => self.undone(lock),
                    Some(Awaited::Revival(lock)) => self.revived(lock, grant),
                    Some(Awaited::Adoption(call)) => self.adopted(&call, outcome, grant),
                    Some(Awaited::Nothing) | None => {}
                }
            }
            Input::Cluster(id) => {
                self.machine.cluster = id.map_or_else(Vec::new, |id| id.to_be_bytes().into());
            }
            Input::SessionLost => self.lose(),
            Input::Clock => {
                self.time_out();
                self.leave_idle();
                let over = self.detached.iter().filter(|(_, until)| **until <= now);
                for owner in Vec::from_iter(over.map(|(&owner, _)| owner)) {
                    self.close(owner);
                }
            }
        }
    }

    /// Ends a series of steps. Returns the change to journal, and the actions to perform after that.
    pub(crate) fn finish(&mut self) -> (Change, Vec<Action>) {
        for (deadline, call, caller) in take(&mut self.parked) {
            self.try_call(deadline, call, caller);
        }
        self.refused.clear();
        let mut change = Change {
            serial: self.serial,
            replies: take(&mut self.replies),
            events: take(&mut self.events),
            ..Change::default()
        };
        if self.machine != self.journaled {
            self.journaled = self.machine.clone();
            change.machine = Some(self.machine.clone());
        }
        for owner in take(&mut self.changed_handles) {
            self.actions.push(Action::Handle(owner));
            match self.handles.get(&owner) {
                Some(handle) => change.handles.push(handle.clone()),
                None => change.handles_gone.push(owner.0),
            }
        }
        for id in self.table.take_changed() {
            match self.table.get(id) {
                Some(lock) => change.locks.push(lock.clone()),
                None => change.locks_gone.push(id.0),
            }
        }
        (change, take(&mut self.actions))
    }

    /// Returns the whole state as changes. The caller adds the unsent replies and events to the last one.
    pub(crate) fn snapshot(&self) -> (impl Iterator<Item = Change>, Change) {
        let locks = self.table.iter().map(|lock| Change {
            locks: vec![lock.clone()],
            ..Change::default()
        });
        let last = Change {
            machine: Some(self.machine.clone()),
            handles: self.handles.values().cloned().collect(),
            serial: self.serial,
            ..Change::default()
        };
        (locks, last)
    }

    /// Returns when the next wait times out. All other timers can wait for a regular [`Input::Clock`].
    pub(crate) fn wake_at(&self) -> Option<Tick> {
        self.timeouts.first().map(|&(at, _)| at)
    }

    pub(crate) fn handles(&self) -> &BTreeMap<Owner, Handle> {
        &self.handles
    }

    /// Returns the lock of a `Hold` stream, and its lockspace.
    pub(crate) fn lock_of(&self, owner: Owner) -> Option<(&Space, &Lock)> {
        let lock = self.table.get(self.table.owned_by(owner).next()?)?;
        Some((self.space(lock.space())?, lock))
    }

    pub(crate) fn session(&self) -> Option<u64> {
        self.machine.session.map(|session| session.id)
    }

    /// Returns the id of the last session's cluster, if it is known.
    pub(crate) fn cluster(&self) -> Option<u128> {
        let bytes = self.machine.cluster[..].try_into();
        bytes.ok().map(u128::from_be_bytes)
    }

    pub(crate) fn spaces(&self) -> &[Space] {
        &self.machine.spaces
    }

    /// Returns whether storage may depend on a lock that this host has lost.
    pub(crate) fn is_alarmed(&self) -> bool {
        self.machine.spaces.iter().any(|space| space.is_alarming)
    }

    /// Returns whether storage may depend on a lock of this host.
    pub(crate) const fn guards_storage(&self) -> bool {
        self.table.has_guarded()
    }

    fn try_call(&mut self, deadline: Tick, call: Call, caller: Caller) {
        let outcome = match Kind::try_from(call.kind) {
            Ok(Kind::Ping) if caller.is_hold => self.inquire(&call, &caller),
            Ok(Kind::Ping) => Ok(Progress::Replied(Reply::default())),
            Ok(Kind::Create) => self.create(&call, &caller),
            Ok(Kind::Open) if caller.is_hold => self.open_for_hold(&call, &caller),
            Ok(Kind::Open) => self.open(&call, &caller),
            Ok(Kind::Release) => self.release(&call, &caller),
            Ok(Kind::Describe) => Ok(self.describe(call.lock as usize, &caller)),
            Ok(Kind::Close) => Ok(self.await_close(&call)),
            Ok(kind) => self.operate(kind, &call, &caller),
            Err(_) => Err(Errno::NOSYS),
        };
        match outcome {
            Ok(Progress::Replied(reply)) => self.reply(call.id, reply),
            Ok(Progress::Submitted) => {}
            Ok(Progress::Parked) if self.now < deadline => {
                self.parked.push_back((deadline, call, caller));
            }
            Ok(Progress::Parked) => self.refuse(call.id, Errno::TIMEDOUT),
            Err(errno) => self.refuse(call.id, errno),
        }
    }
}
