//! Limits the memory that a FUSE mount's reads and writes use while they are in flight. Each request takes a *share* of
//! a memory budget, the *allowance*.
//!
//! A read waits for its share before it gets a buffer. A write arrives together with its data, so the daemon can only
//! throttle it, by leaving the following requests in the kernel's queue for a while.
//!
//! A file that has no share always gets a share. Otherwise, requests that wait for a file that another node holds could
//! block the requests for all other files.

use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc::channel;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::filesystem::budget::BUDGET;
use crate::filesystem::locked;
use crate::filesystem::mount::reply::Reply;

/// The longest time for which a write of 1 MiB delays the next request. The delay is limited because the writes in
/// flight may depend on that request.
const THROTTLE_MAX: Duration = Duration::from_millis(250);

/// Each kind of request has its own allowance, because the reply to a direct read can wait for a page that a cached
/// read has locked.
#[derive(Default)]
pub(super) struct Allowances {
    pub(super) direct_reads: Arc<Allowance>,
    pub(super) cached_reads: Arc<Allowance>,
    pub(super) writes: Arc<Allowance>,
}

#[derive(Default)]
pub(super) struct Allowance {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    bytes: usize,
    /// The number of shares of each file that has any.
    files: BTreeMap<u64, usize>,
    queue: VecDeque<Waiting>,
    throttled: usize,
    /// How many threads are in [`Allowance::lifted`].
    lifts: usize,
}

struct Waiting {
    file: u64,
    bytes: usize,
    start: Box<dyn FnOnce(Share) + Send>,
}

impl State {
    fn admits(&self, file: u64) -> bool {
        self.bytes < BUDGET.request_bytes() || !self.files.contains_key(&file)
    }
}

impl Allowance {
    fn grant(self: &Arc<Self>, state: &mut State, file: u64, bytes: usize) -> Share {
        state.bytes += bytes;
        *state.files.entry(file).or_default() += 1;
        Share {
            of: Arc::clone(self),
            file,
            bytes,
        }
    }

    pub(super) fn try_take(self: &Arc<Self>, file: u64, bytes: usize) -> Option<Share> {
        let mut state = locked(&self.state);
        state
            .admits(file)
            .then(|| self.grant(&mut state, file, bytes))
    }

    /// Calls `start`, which must not block, once there is room.
    pub(crate) fn queue(
        self: &Arc<Self>,
        file: u64,
        bytes: usize,
        start: impl FnOnce(Share) + Send + 'static,
    ) {
        let mut state = locked(&self.state);
        state.queue.push_back(Waiting {
            file,
            bytes,
            start: Box::new(start),
        });
        self.start_admitted(state);
    }

    /// Waits until there is room.
    pub(crate) fn take(self: &Arc<Self>, file: u64, bytes: usize) -> Share {
        self.try_take(file, bytes).unwrap_or_else(|| {
            let (send, share) = channel();
            self.queue(file, bytes, move |it| drop(send.send(it)));
            share.recv().expect("the queue starts each request")
        })
    }

    /// Waits briefly for room, and then takes a share in any case.
    pub(super) fn throttle(self: &Arc<Self>, file: u64, bytes: usize) -> Share {
        let mut state = locked(&self.state);
        if !state.admits(file) {
            let patience = THROTTLE_MAX * bytes as u32 / (1 << 20);
            state.throttled += 1;
            let woken = self
                .changed
                .wait_timeout_while(state, patience, |it| it.lifts == 0 && !it.admits(file));
            state = woken.unwrap_or_else(PoisonError::into_inner).0;
            state.throttled -= 1;
        }
        self.grant(&mut state, file, bytes)
    }

    /// Disables throttling during an invalidation, because the invalidation's write-backs are queued after the other
    /// requests in the kernel.
    pub(super) fn lifted(&self, invalidate: impl FnOnce()) {
        let mut state = locked(&self.state);
        state.lifts += 1;
        self.wake(&state);
        drop(state);
        invalidate();
        locked(&self.state).lifts -= 1;
    }

    fn wake(&self, state: &State) {
        if state.throttled > 0 {
            self.changed.notify_all();
        }
    }

    fn start_admitted(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let mut admitted = Vec::new();
        while let Some(nth) = state.queue.iter().position(|it| state.admits(it.file))
            && let Some(Waiting { file, bytes, start }) = state.queue.remove(nth)
        {
            admitted.push((start, self.grant(&mut state, file, bytes)));
        }
        drop(state);
        admitted.into_iter().for_each(|(start, share)| start(share));
    }
}

pub(crate) struct Share {
    of: Arc<Allowance>,
    file: u64,
    bytes: usize,
}

impl Share {
    /// Keeps the share until a request has its reply.
    pub(crate) fn until<T: 'static>(self, reply: Reply<T>) -> Reply<T> {
        Box::new(move |result| {
            reply(result);
            drop(self);
        })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut state = locked(&self.of.state);
        state.bytes -= self.bytes;
        match state.files.get_mut(&self.file) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(state.files.remove(&self.file)),
        }
        self.of.wake(&state);
        self.of.start_admitted(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_has_used_up_the_allowance_stops_only_its_own_requests() {
        let (allowance, (send, started)) = (Arc::<Allowance>::default(), channel());
        let (stuck, other) = (
            allowance.take(1, BUDGET.request_bytes()),
            allowance.take(2, 1),
        );
        for file in [1, 2] {
            let send = send.clone();
            allowance.queue(file, 1, move |_| send.send(file).unwrap());
        }
        assert!(started.try_recv().is_err());
        drop(other);
        assert_eq!(Vec::from_iter(started.try_iter()), [2]);
        drop(stuck);
        assert_eq!(Vec::from_iter(started.try_iter()), [1]);
    }
}
