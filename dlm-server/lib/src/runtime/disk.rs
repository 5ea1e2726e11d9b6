//! The thread that writes the Raft log, so that the server's event loop does not block. A server without a data
//! directory writes only `Promises`: files that tell its next *run* (process) what clients may still rely on.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::{io, iter, thread};

use dlm_core::cluster::{ClusterState, Timing};
use dlm_core::{LogIndex, Tick};
use tokio::sync::oneshot;
use tracing::warn;

use crate::storage::guarded::Guarded;
use crate::storage::last_run::LastRun;
use crate::storage::{Storage, StorageError, Stored, Write};

/// A server's storage.
pub(super) struct Backend {
    pub(super) storage: Box<dyn Storage + Send>,
    /// Its name in messages: the data directory.
    pub(super) name: String,
    /// Set if the server has no data directory.
    pub(super) promises: Option<Promises>,
}

/// A storage, and the contents that it had when it was opened.
pub(super) struct OpenedStorage {
    pub(super) storage: Backend,
    pub(super) stored: Stored,
    /// How long a previous run's clients, unknown to this storage, may still hold locks.
    pub(super) wait_us: u64,
    /// Whether the next run would know the sessions that have to be fenced.
    pub(super) keeps_fences: bool,
}

/// Records leases, epochs and sessions to fence in the run's files (`LastRun`), before any client can rely on them.
#[derive(Debug)]
pub(super) struct Promises {
    run: LastRun,
    timing: Timing,
    has_fence_command: bool,
    /// The sessions that the next run must fence, as last written.
    guarded: Guarded,
    applied: LogIndex,
    /// The longest lease of any session.
    lease_us: u64,
    /// The time from which a new lease would outlast the expiry time in the file. `None` while there is no session.
    renew_at: Option<Tick>,
}

impl Promises {
    pub(super) const fn new(
        run: LastRun,
        guarded: Guarded,
        timing: Timing,
        has_fence_command: bool,
    ) -> Self {
        Self {
            run,
            timing,
            has_fence_command,
            guarded,
            applied: LogIndex(0),
            lease_us: timing.session_lease_us,
            renew_at: None,
        }
    }

    /// Updates the files after a step of the state machine, before any client sees the outputs of that step.
    fn record(&mut self, now: Tick, state: &ClusterState) -> Result<(), StorageError> {
        if self.applied != state.applied() {
            self.applied = state.applied();
            let epoch = state.slots().map(|(_, slot)| slot.epoch).max();
            self.run.reach(epoch.unwrap_or_default())?;
            let live = state.sessions().iter().filter(|(_, one)| one.is_live());
            let leases = live.map(|(&session, _)| state.lease_of(session, &self.timing).us);
            // The recorded lease never shrinks, because an evicted client may trust its lease to the end.
            if let Some(lease_us) = leases.max().filter(|&us| us > self.lease_us) {
                self.run.allow(lease_us)?;
                (self.lease_us, self.renew_at) = (lease_us, None);
            }
            let guarded = Guarded::of(state, self.has_fence_command);
            if guarded != self.guarded {
                guarded.write(&self.run.guarded_path())?;
                self.guarded = guarded;
            }
        }
        if state.sessions().is_empty() {
            if self.renew_at.take().is_some() {
                self.run.held_for(0)?;
            }
        } else if self.renew_at.is_none_or(|at| at <= now) {
            let ahead_us = self.timing.keepalive_us;
            self.run.held_for(ahead_us + self.lease_us)?;
            self.renew_at = Some(now.plus(ahead_us));
        }
        Ok(())
    }
}

/// The disk of one server. Writes are done in the order in which they were given.
#[derive(Debug)]
pub(super) struct Disk {
    writes: mpsc::Sender<Write>,
    name: String,
    promises: Option<Promises>,
    /// The numbers of the last write that was submitted to the thread, and of the last write that it completed.
    given: u64,
    done: u64,
    silent_seconds: u32,
}

/// The maximum number of writes that share one sync.
const GROUP_MAX: usize = 256;

/// If the disk has not responded for this many seconds, the server logs a warning. It warns again each time the wait
/// doubles.
const SILENT_SECONDS_LOGGED: u32 = 4;

/// After this many seconds the server stops, because the write queue keeps growing. Linux has tried a SCSI command six
/// times by then, for 30 s each.
const SILENT_SECONDS_MAX: u32 = 300;

impl Disk {
    /// Starts the thread. It closes the storage once this is dropped and all writes are done, and then drops `open`.
    ///
    /// `on_written` gets the number of the last finished write, or a final error. It returns whether the event loop
    /// still runs.
    pub(super) fn new(
        backend: Backend,
        open: oneshot::Sender<()>,
        on_written: impl Fn(Result<u64, StorageError>) -> bool + Send + 'static,
    ) -> io::Result<Self> {
        let Backend {
            mut storage,
            name,
            promises,
        } = backend;
        let (writes, queue) = mpsc::channel::<Write>();
        let disk = Self {
            writes,
            name: name.clone(),
            promises,
            given: 0,
            done: 0,
            silent_seconds: 0,
        };
        thread::Builder::new().name("disk".into()).spawn(move || {
            while let Ok(first) = queue.recv() {
                let group = iter::once(first).chain(queue.try_iter().take(GROUP_MAX - 1));
                let write = AssertUnwindSafe(|| write_all(storage.as_mut(), group.collect()));
                let written = catch_unwind(write)
                    .unwrap_or_else(|_| Err(failure(&name, "the thread that writes it panicked")));
                let failed = written.is_err();
                if !on_written(written) || failed {
                    break;
                }
            }
            drop(storage);
            drop(open);
        })?;
        Ok(disk)
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Submits a write to the thread.
    pub(super) fn write(&mut self, write: Write) {
        self.given = write.number;
        // This fails only after an error, which the thread has already reported.
        let _ = self.writes.send(write);
    }

    /// Records that the thread has completed the writes up to `number`.
    pub(super) const fn written(&mut self, number: u64) {
        (self.done, self.silent_seconds) = (number, 0);
    }

    /// Counts a second in which the server ran, and fails if the disk has not responded for `SILENT_SECONDS_MAX`.
    pub(super) fn count_second(&mut self) -> Result<(), StorageError> {
        self.silent_seconds += u32::from(self.done < self.given);
        let (name, seconds) = (&self.name, self.silent_seconds);
        if seconds >= SILENT_SECONDS_MAX {
            return Err(failure(
                name,
                &format!("the disk has not responded for {seconds} s"),
            ));
        }
        if seconds >= SILENT_SECONDS_LOGGED && seconds.is_power_of_two() {
            warn!("the disk of {name} has not responded for {seconds} s; check the disk");
        }
        Ok(())
    }

    /// Records the epochs, leases and sessions that the next run must respect, if the server has no data directory.
    pub(super) fn record(&mut self, now: Tick, state: &ClusterState) -> Result<(), StorageError> {
        let promises = self.promises.as_mut();
        promises.map_or(Ok(()), |promises| promises.record(now, state))
    }
}

fn failure(name: &str, why: &str) -> StorageError {
    StorageError::io(
        format!("cannot write the log in {name}"),
        io::Error::other(why),
    )
}

/// Writes a group with a single sync, which covers all earlier writes too. Returns the last write's number.
fn write_all(storage: &mut dyn Storage, mut group: Vec<Write>) -> Result<u64, StorageError> {
    let sync = group.iter().any(|write| write.sync);
    let mut number = 0;
    let last = group.len().saturating_sub(1);
    for (at, write) in group.iter_mut().enumerate() {
        write.sync = sync && at == last;
        storage.write(write)?;
        number = write.number;
    }
    Ok(number)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};

    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    /// Each write's number, and whether it was synced.
    #[derive(Debug, Default)]
    struct Written(Vec<(u64, bool)>);

    impl Storage for Written {
        fn write(&mut self, write: &Write) -> Result<(), StorageError> {
            self.0.push((write.number, write.sync));
            Ok(())
        }
    }

    fn write(number: u64, sync: bool) -> Write {
        Write {
            number,
            sync,
            ..Write::default()
        }
    }

    type Results = mpsc::Receiver<Result<u64, StorageError>>;

    fn disk(storage: impl Storage + Send + 'static) -> (Disk, Results, oneshot::Receiver<()>) {
        let backend = Backend {
            storage: Box::new(storage),
            name: "/data".into(),
            promises: None,
        };
        let (on_written, results) = mpsc::channel();
        let (open, closed) = oneshot::channel();
        let disk = Disk::new(backend, open, move |result| on_written.send(result).is_ok());
        (disk.unwrap(), results, closed)
    }

    #[test]
    fn the_storage_counts_as_closed_only_after_its_last_write_and_its_drop() {
        /// Waits at a barrier twice in each call, so that the test can inspect the state while the call is in progress.
        struct Slow(Arc<Barrier>);
        impl Slow {
            fn pause(&self) {
                self.0.wait();
                self.0.wait();
            }
        }
        impl Storage for Slow {
            fn write(&mut self, _: &Write) -> Result<(), StorageError> {
                self.pause();
                Ok(())
            }
        }
        impl Drop for Slow {
            fn drop(&mut self) {
                self.pause();
            }
        }
        let barrier = Arc::new(Barrier::new(2));
        let (mut disk, _results, mut closed) = disk(Slow(Arc::clone(&barrier)));
        disk.write(write(1, true));
        drop(disk);
        for call in ["write", "drop"] {
            barrier.wait();
            assert_eq!(closed.try_recv(), Err(TryRecvError::Empty), "{call}");
            barrier.wait();
        }
        closed.blocking_recv().unwrap_err();
    }

    #[test]
    fn a_panic_of_the_thread_reaches_the_loop() {
        struct Panics;
        impl Storage for Panics {
            fn write(&mut self, _: &Write) -> Result<(), StorageError> {
                panic!("a bug")
            }
        }
        let (mut disk, results, _) = disk(Panics);
        disk.write(write(1, true));
        let error = results.recv().unwrap().unwrap_err().to_string();
        assert!(
            error.contains("/data") && error.contains("panicked"),
            "{error}"
        );
    }

    #[test]
    fn the_disk_times_out_only_with_a_pending_write() {
        let (mut disk, _results, _) = disk(Written::default());
        let wait = |disk: &mut Disk| (0..SILENT_SECONDS_MAX).try_for_each(|_| disk.count_second());
        disk.write(write(1, true));
        disk.written(1);
        wait(&mut disk).unwrap();
        disk.write(write(2, true));
        assert!(wait(&mut disk).unwrap_err().to_string().contains("/data"));
    }

    #[test]
    fn queued_writes_share_one_sync_and_one_acknowledgement() {
        let mut disk = Written::default();
        let group = vec![write(1, true), write(2, true), write(3, false)];
        assert_eq!(write_all(&mut disk, group).unwrap(), 3);
        assert_eq!(disk.0, [(1, false), (2, false), (3, true)]);
        assert_eq!(write_all(&mut disk, vec![write(4, false)]).unwrap(), 4);
        assert_eq!(disk.0[3], (4, false));
    }
}
