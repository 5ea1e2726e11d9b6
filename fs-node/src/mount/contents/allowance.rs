//! Limits the memory that a FUSE mount's reads and writes use while they are in flight. Each request takes a *share* of
//! a memory budget, the *allowance*.
//!
//! A read waits for its share before it gets a buffer. A write arrives together with its data, and the thread that
//! receives it must go on to receive the requests for other files. So a write that gets no share at once is *spilled*
//! to a temporary file (`spill.rs`), and waits for a share before its data is read back.
//!
//! Each file may use a little memory in any case. Otherwise, requests that wait for a file that another node holds
//! could block the requests for all other files.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::io;
use std::sync::mpsc::channel;
use std::sync::{Arc, Once};
use std::time::Duration;

use fs_node_filesystem::for_mount::BUDGET;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::spill::{Spill, Spilled};
use crate::mount::reply::Reply;

/// How many bytes a file may have in flight when an allowance is used up. A file's only request may be larger.
const FILE_BYTES_MIN: usize = 256 << 10;

/// The longest time for which a write of 1 MiB delays the next request, if the write cannot be spilled. The delay is
/// limited because the writes in flight may depend on that request.
const THROTTLE_MAX: Duration = Duration::from_millis(250);

/// Each kind of request has its own allowance, so that no request waits for the share of a request that depends on it.
/// For example, the reply to a direct read can wait for a page that a cached read has locked, and a direct write can
/// wait for a write-back.
#[derive(Default)]
pub(super) struct Allowances {
    pub(super) direct_reads: Arc<Allowance>,
    pub(super) cached_reads: Arc<Allowance>,
    /// For the writes that have stayed in memory since they arrived.
    pub(super) writes: Arc<Allowance>,
    /// For the spilled writes of `direct.rs`, until they have their reply.
    pub(super) spilled_direct_writes: Arc<Allowance>,
    /// For all other spilled writes, while a thread serves them.
    pub(super) spilled_writes: Arc<Allowance>,
    spill: Option<Arc<Spill>>,
}

/// Where the data of a write stays until the write runs.
pub(crate) enum Room {
    Memory(Share),
    Spilled(Spilled),
}

impl Allowances {
    pub(super) fn new() -> Self {
        Self {
            spill: Spill::of_process(),
            ..Self::default()
        }
    }

    /// Finds room for a write that has just arrived. Only if the host has no space for the data, this slows down the
    /// calling thread, because the alternatives are to fail the write or to run out of memory.
    pub(super) fn room_for(
        &self,
        (file, request): (u64, u64),
        data: &[u8],
        may_spill: impl FnOnce() -> bool,
    ) -> Room {
        static WARNING: Once = Once::new();
        let writes = &self.writes;
        if let Some(share) = writes.try_take(file, data.len()) {
            return Room::Memory(share);
        }
        if !may_spill() {
            return Room::Memory(writes.grant(&mut writes.state.lock(), file, data.len()));
        }
        let spill = self
            .spill
            .as_ref()
            .ok_or_else(|| io::ErrorKind::NotFound.into());
        match spill.and_then(|it| it.store(request, data)) {
            Ok(spilled) => Room::Spilled(spilled),
            Err(error) => {
                WARNING.call_once(|| tracing::warn!(
                    %error,
                    "waiting writes slow down the whole mount, because their data fits neither into memory nor into a temporary file; set TMPDIR to a directory on a local disk, or give the daemon more memory"
                ));
                Room::Memory(writes.throttle(file, data.len()))
            }
        }
    }

    /// Returns the ids of the FUSE requests that wait for a share.
    pub(super) fn waiting(&self) -> HashSet<u64> {
        let mut requests = HashSet::new();
        for allowance in [
            &self.direct_reads,
            &self.cached_reads,
            &self.spilled_direct_writes,
            &self.spilled_writes,
        ] {
            requests.extend(allowance.state.lock().queue.iter().map(|it| it.request));
        }
        requests
    }
}

#[derive(Default)]
pub(super) struct Allowance {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    bytes: usize,
    /// The bytes of each file that has any.
    files: BTreeMap<u64, usize>,
    queue: VecDeque<Waiting>,
    throttled: usize,
    /// How many threads are in [`Allowance::lifted`].
    lifts: usize,
}

struct Waiting {
    file: u64,
    request: u64,
    bytes: usize,
    start: Box<dyn FnOnce(Share) + Send>,
}

impl State {
    fn admits(&self, file: u64, bytes: usize) -> bool {
        let is_little = |used: &usize| used + bytes <= FILE_BYTES_MIN;
        self.bytes < BUDGET.request_bytes() || self.files.get(&file).is_none_or(is_little)
    }
}

impl Allowance {
    fn grant(self: &Arc<Self>, state: &mut State, file: u64, bytes: usize) -> Share {
        state.bytes += bytes;
        *state.files.entry(file).or_default() += bytes;
        Share {
            of: Arc::clone(self),
            file,
            bytes,
        }
    }

    pub(super) fn try_take(self: &Arc<Self>, file: u64, bytes: usize) -> Option<Share> {
        let mut state = self.state.lock();
        state
            .admits(file, bytes)
            .then(|| self.grant(&mut state, file, bytes))
    }

    /// Calls `start`, which must not block, once there is room.
    pub(crate) fn queue(
        self: &Arc<Self>,
        (file, request): (u64, u64),
        bytes: usize,
        start: impl FnOnce(Share) + Send + 'static,
    ) {
        let mut state = self.state.lock();
        state.queue.push_back(Waiting {
            file,
            request,
            bytes,
            start: Box::new(start),
        });
        self.start_admitted(state);
    }

    /// Waits until there is room.
    pub(crate) fn take(self: &Arc<Self>, (file, request): (u64, u64), bytes: usize) -> Share {
        self.try_take(file, bytes).unwrap_or_else(|| {
            let (send, share) = channel();
            self.queue((file, request), bytes, move |it| drop(send.send(it)));
            share.recv().expect("the queue starts each request")
        })
    }

    /// Waits briefly for room, and then takes a share in any case.
    fn throttle(self: &Arc<Self>, file: u64, bytes: usize) -> Share {
        let mut state = self.state.lock();
        if !state.admits(file, bytes) {
            let patience = THROTTLE_MAX * bytes as u32 / (1 << 20);
            state.throttled += 1;
            let must_wait = |it: &mut State| it.lifts == 0 && !it.admits(file, bytes);
            self.changed.wait_while_for(&mut state, must_wait, patience);
            state.throttled -= 1;
        }
        self.grant(&mut state, file, bytes)
    }

    /// Disables throttling during an invalidation, because the invalidation's write-backs are queued after the other
    /// requests in the kernel.
    pub(super) fn lifted(&self, invalidate: impl FnOnce()) {
        let mut state = self.state.lock();
        state.lifts += 1;
        self.wake(&state);
        drop(state);
        invalidate();
        self.state.lock().lifts -= 1;
    }

    fn wake(&self, state: &State) {
        if state.throttled > 0 {
            self.changed.notify_all();
        }
    }

    fn start_admitted(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let mut admitted = Vec::new();
        while let Some(nth) = state
            .queue
            .iter()
            .position(|it| state.admits(it.file, it.bytes))
            && let Some(Waiting {
                file, bytes, start, ..
            }) = state.queue.remove(nth)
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
        let mut state = self.of.state.lock();
        state.bytes -= self.bytes;
        match state.files.get_mut(&self.file) {
            Some(used) if *used > self.bytes => *used -= self.bytes,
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
            allowance.take((1, 0), BUDGET.request_bytes()),
            allowance.take((2, 0), FILE_BYTES_MIN),
        );
        for file in [1, 2] {
            let send = send.clone();
            allowance.queue((file, 0), 1, move |_| send.send(file).unwrap());
        }
        assert!(started.try_recv().is_err());
        drop(other);
        assert_eq!(Vec::from_iter(started.try_iter()), [2]);
        drop(stuck);
        assert_eq!(Vec::from_iter(started.try_iter()), [1]);
    }
}
