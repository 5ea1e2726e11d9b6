//! Injects device faults, for tests and failure scenarios.

mod unflushed;

use std::io;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use self::unflushed::Unflushed;
use super::{GuardedDevice, RawBuf, Store};
use crate::locked;

/// An injected failure of the storage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoreFault {
    #[default]
    None,
    /// Reads, writes and flushes block until the fault ends.
    Stall,
    /// Each operation takes this much longer.
    Delay(Duration),
    /// Each operation fails with EIO.
    Fail,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    fault: StoreFault,
    until: Option<Instant>,
}

impl State {
    fn now(&self) -> StoreFault {
        match self.until {
            Some(until) if until <= Instant::now() => StoreFault::None,
            _ => self.fault,
        }
    }
}

/// A wrapper that injects faults into a device.
#[derive(Debug)]
pub struct FaultyStore {
    store: Arc<dyn Store>,
    state: Mutex<State>,
    changed: Condvar,
    unflushed: Option<Unflushed>,
    /// The device among whose pending requests a stalled or delayed operation is listed.
    device: Option<Arc<GuardedDevice>>,
}

impl FaultyStore {
    /// Wraps `store`, with no fault active. If `GLOCKWORK_UNFLUSHED` names a directory, records in that directory the
    /// writes that a power failure could undo.
    #[must_use]
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            state: Mutex::default(),
            changed: Condvar::new(),
            unflushed: Unflushed::if_wanted(),
            device: None,
        }
    }

    /// Makes an injected wait look like a wait for `device`, so that the node's tools report it as they would a real one.
    pub(crate) fn in_front_of(self, device: Option<Arc<GuardedDevice>>) -> Self {
        Self { device, ..self }
    }

    /// Injects `fault` until `length` has passed or another fault replaces it.
    pub fn fail(&self, fault: StoreFault, length: Option<Duration>) {
        let until = length.map(|length| Instant::now() + length);
        *locked(&self.state) = State { fault, until };
        self.changed.notify_all();
    }

    /// Returns the active fault.
    #[must_use]
    pub fn fault(&self) -> StoreFault {
        locked(&self.state).now()
    }

    fn note_write(&self, offset: u64, len: usize) -> io::Result<()> {
        let mut unflushed = self.unflushed.iter();
        unflushed.try_for_each(|it| it.before_write(&*self.store, offset, len))
    }

    /// Applies the active fault to one operation.
    fn apply_fault(&self) -> io::Result<()> {
        let mut state = locked(&self.state);
        let delayed = |now: StoreFault| match now {
            StoreFault::Delay(by) => Some(Instant::now() + by),
            _ => None,
        };
        let over = delayed(state.now());
        loop {
            let wait = match state.now() {
                StoreFault::None => return Ok(()),
                StoreFault::Fail => return Err(io::Error::from_raw_os_error(libc::EIO)),
                StoreFault::Stall => state.until.map(|until| until - Instant::now()),
                StoreFault::Delay(_) => {
                    let left = over.map_or(Duration::ZERO, |over| {
                        over.saturating_duration_since(Instant::now())
                    });
                    if left.is_zero() {
                        return Ok(());
                    }
                    Some(left)
                }
            };
            let _pending = self.device.as_ref().map(|device| device.requests.wait());
            state = match wait {
                Some(wait) => {
                    let waited = self.changed.wait_timeout(state, wait);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
                None => {
                    let waited = self.changed.wait(state);
                    waited.unwrap_or_else(PoisonError::into_inner)
                }
            };
        }
    }
}

impl Store for FaultyStore {
    fn size(&self) -> u64 {
        self.store.size()
    }

    fn read(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize> {
        self.apply_fault()?;
        self.store.read(offset, bufs)
    }

    fn write(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize> {
        self.apply_fault()?;
        self.note_write(offset, bufs.iter().map(|buf| buf.len).sum())?;
        self.store.write(offset, bufs)
    }

    fn flush(&self) -> io::Result<()> {
        self.apply_fault()?;
        self.store.flush()?;
        self.unflushed.iter().try_for_each(Unflushed::after_flush)
    }

    fn alignment(&self) -> usize {
        self.store.alignment()
    }

    fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        self.apply_fault()?;
        self.store.discard(offset, len)
    }

    fn zero(&self, offset: u64, len: u64) -> io::Result<()> {
        self.apply_fault()?;
        self.note_write(offset, len as usize)?;
        self.store.zero(offset, len)
    }

    fn may_bypass(&self, offset: u64, len: usize, writes: bool) -> bool {
        self.fault() == StoreFault::None
            && self.store.may_bypass(offset, len, writes)
            && (!writes || self.note_write(offset, len).is_ok())
    }

    fn is_read_only(&self) -> bool {
        self.store.is_read_only()
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    /// A device that stores nothing.
    #[derive(Debug)]
    struct Hole;

    impl Store for Hole {
        fn size(&self) -> u64 {
            0
        }

        fn read(&self, _: u64, _: &[RawBuf]) -> io::Result<usize> {
            Ok(0)
        }

        fn write(&self, _: u64, _: &[RawBuf]) -> io::Result<usize> {
            Ok(0)
        }

        fn flush(&self) -> io::Result<()> {
            Ok(())
        }

        fn alignment(&self) -> usize {
            512
        }
    }

    #[test]
    fn io_fails_only_while_the_fault_is_active() {
        let store = FaultyStore::new(Arc::new(Hole));
        assert!(store.read(0, &[]).is_ok());
        store.fail(StoreFault::Fail, None);
        assert_eq!(store.fault(), StoreFault::Fail);
        let error = store.write(0, &[]).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EIO));
        assert!(store.flush().is_err());
        store.fail(StoreFault::None, None);
        assert!(store.write(0, &[]).is_ok());
        store.fail(StoreFault::Fail, Some(Duration::ZERO));
        assert_eq!(store.fault(), StoreFault::None);
    }

    #[test]
    fn stalled_io_resumes_when_the_fault_ends() {
        let store = FaultyStore::new(Arc::new(Hole));
        store.fail(StoreFault::Stall, None);
        thread::scope(|scope| {
            let reads = scope.spawn(|| store.read(0, &[]));
            thread::sleep(Duration::from_millis(20));
            assert!(!reads.is_finished());
            store.fail(StoreFault::None, None);
            assert!(reads.join().unwrap().is_ok());
        });
        let start = Instant::now();
        store.fail(StoreFault::Stall, Some(Duration::from_millis(30)));
        assert!(store.flush().is_ok());
        store.fail(StoreFault::Delay(Duration::from_millis(30)), None);
        assert!(store.flush().is_ok());
        assert!(start.elapsed() >= Duration::from_millis(60));
    }
}
