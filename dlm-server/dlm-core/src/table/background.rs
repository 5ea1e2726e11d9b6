//! Runs the lock table's long jobs in the background, in pieces of bounded size.
//!
//! Some inputs touch any number of locks, and would stall the server if they ran in one step:
//!
//! - A *sweep* removes many locks of one session.
//! - *Closing* a lockspace stops all grants in it until it is opened again. Recovery does this if a dead session could
//!   not report its locks, because any grant might conflict with them.
//!
//! Such an input only queues a job. The jobs run in order, one piece per call of [`LockTable::resume`]. Between pieces,
//! the table accepts only operations that no queued job can affect ([`LockTable::admits`]). Each operation therefore
//! gets the same reply as if the jobs had finished immediately.

use alloc::collections::BTreeMap;

use super::LockTable;
use super::state::{BackgroundJob, SetClosed};
use crate::ids::{LockspaceId, SessionId, Tick};
use crate::link::OperationKind;
use crate::operation::{Action, Operation};
use crate::outputs::Outputs;
use crate::resource::lock::ResourceKey;
use crate::resource::{Resource, ResourceFlags};

/// A piece ends after this many locks or outputs. It is tiny with debug assertions, so that every test crosses piece
/// boundaries.
pub(crate) const PIECE: usize = if cfg!(debug_assertions) { 3 } else { 64 };

/// An operation on a resource with more locks than this never overtakes the background jobs: the check would take too
/// long.
const SEARCHED_MAX: usize = 64;

/// Calls `item` for one piece, or until it returns false. Returns whether there is more to do.
pub(crate) fn piece(out: &mut Outputs, mut item: impl FnMut(&mut Outputs) -> bool) -> bool {
    let full = out.events.len() + PIECE;
    (0..PIECE).all(|_| out.events.len() >= full || item(out))
}

impl LockTable {
    /// Returns how many locks and resources this table has created, freed or visited, including for queries. The
    /// difference over a step measures its work without a clock.
    #[must_use]
    pub fn touched(&self) -> u64 {
        self.locks.touched.get() + self.resources.touched.get()
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.background.is_empty() || !self.callbacks.is_empty()
    }

    /// Runs one piece of the pending callbacks or, if there are none, of the first background job.
    pub(crate) fn resume(&mut self, now: Tick, out: &mut Outputs) {
        if let Some(mut due) = self.callbacks.pop_front() {
            if self.lend(now, due.place, out, None, |resource, step| {
                resource.notify_batch(step, &mut due)
            }) {
                self.callbacks.push_front(due);
            }
            return;
        }
        let Some(mut job) = self.background.pop_front() else {
            return;
        };
        let more = match &mut job {
            BackgroundJob::Sweep(sweep) => piece(out, |out| self.sweep(now, sweep, out)),
            BackgroundJob::SetClosed(set) => piece(out, |out| self.close_next(now, set, out)),
            BackgroundJob::EndLockspace(lockspace) => {
                self.lockspaces.remove(lockspace);
                false
            }
        };
        if more {
            self.background.push_front(job);
        }
    }

    /// Runs all background jobs to completion.
    #[inline]
    pub fn finish(&mut self, now: Tick, out: &mut Outputs) {
        while self.is_busy() {
            self.resume(now, out);
        }
    }

    /// Returns whether an operation may overtake the background jobs.
    pub(crate) fn admits(&self, operation: &Operation) -> bool {
        let session = operation.session;
        let Action::Single(kind) = &operation.action else {
            return self.has_nothing(session);
        };
        let key = self.find(session, kind.lock()).ok();
        let place = match kind {
            // The refusal reports the mode of the lock that has this id.
            OperationKind::Request { .. } if key.is_some() => return false,
            OperationKind::Request {
                lockspace, name, ..
            } => self.index.resource(&self.resources, *lockspace, name),
            _ => key.map(|key| self.locks[key].resource),
        };
        !self.is_swept(session) && place.is_none_or(|place| self.is_unaffected(place))
    }

    fn is_swept(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|it| it.sweeps > 0)
    }

    /// Returns whether it is certain that no background job affects the resource.
    fn is_unaffected(&self, place: ResourceKey) -> bool {
        let resource = &self.resources[place];
        !resource
            .flags
            .intersects(ResourceFlags::CLOSED | ResourceFlags::GRANTS_PENDING)
            && resource.granted.len() + resource.queue_length() <= SEARCHED_MAX
            && !self
                .keys_of(place)
                .any(|key| self.is_swept(self.locks[key].session))
    }

    pub(crate) fn end_lockspace(&mut self, lockspace: LockspaceId) {
        if self.is_busy() {
            self.background
                .push_back(BackgroundJob::EndLockspace(lockspace));
        } else {
            self.lockspaces.remove(&lockspace);
        }
    }

    /// Starts to close or open a lockspace. A closed lockspace grants nothing: requests wait, or fail with `NOQUEUE`.
    /// Locks can still be released. A resource that is created meanwhile has an invalid value.
    pub(crate) fn start_set_closed(&mut self, lockspace: LockspaceId, closed: bool) {
        let changed = if closed {
            self.closed.insert(lockspace)
        } else {
            self.closed.remove(&lockspace)
        };
        if changed && self.resources.len() > 0 {
            self.background
                .push_back(BackgroundJob::SetClosed(SetClosed {
                    lockspace,
                    closed,
                    visited: None,
                    contended: BTreeMap::new(),
                }));
        }
    }

    /// Does one step of closing or opening a lockspace, and returns false if no step was left. The first phase visits
    /// every resource. The second phase handles the resources with waiters, because opening may allow those waiters to
    /// be granted.
    fn close_next(&mut self, now: Tick, set: &mut SetClosed, out: &mut Outputs) -> bool {
        if let Some(place) = self.resources.after(set.visited) {
            set.visited = Some(place);
            let resource = &mut self.resources[place];
            // A resource that was created between two pieces already has the right state.
            if resource.lockspace == set.lockspace && resource.closed() != set.closed {
                if resource.queue_length() == 0 {
                    resource.flags.toggle(ResourceFlags::CLOSED);
                } else {
                    set.contended.insert(resource.name.to_name(), place);
                }
            }
            return true;
        }
        set.visited = self.resources.last_place();
        let Some((_, place)) = set.contended.pop_first() else {
            return false;
        };
        self.resources[place].flags.toggle(ResourceFlags::CLOSED);
        self.on_resource(now, place, out, Resource::settle);
        true
    }
}
