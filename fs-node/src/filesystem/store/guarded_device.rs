//! A node's only path to its device.
//!
//! A write can corrupt the volume if the node has lost its locks, or if another cluster has taken the volume over. So
//! every write and discard passes the same checks here:
//!
//! - The volume is not frozen (the freeze barrier).
//! - A recent disk heartbeat has confirmed that this cluster still owns the volume ([`fs_core::tenure`]).
//! - A recent check has found that the storage has lost no write (`guarded_device/rollback.rs`).
//! - The session's lease is valid ([`LeaseTimer`]).
//! - If the volume uses SCSI or NVMe persistent reservations, the node's key is still registered.

mod permit;
mod rollback;
mod shortcuts;

use std::cell::Cell;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io};

use dlm_locks::Client;
use fs_core::gfs2::disk::SUPERBLOCK_OFFSET;
use fs_core::tenure::BEAT_OFFSET;

pub(crate) use self::permit::IoPermit;
pub(crate) use self::rollback::Counter;
use self::rollback::RollbackState;
use self::shortcuts::{Shortcut, TrialResults};
use super::freeze_barrier::FreezeBarrier;
use super::lease_timer::{LeaseTimer, Permit};
use super::ownership::VolumeOwnership;
use super::reservations::Registration;
use super::temporary::{Requests, is_path_error};
use super::unconfirmed::{UnconfirmedWrites, may_arrive};
use super::{DeviceFile, RawBuf, Store};
use crate::filesystem::latencies::Latencies;
use crate::filesystem::stop_points::stop_point;

/// The device of a node. In a cluster, a write needs the session's lease and the cluster's ownership of the volume.
/// While the node is *paused*, which means that it waits for the renewal of an expired lease, no write starts and no
/// operation returns.
pub(crate) struct GuardedDevice {
    device: Arc<DeviceFile>,
    is_shared: bool,
    lease: OnceLock<Arc<LeaseTimer>>,
    ownership: OnceLock<Arc<VolumeOwnership>>,
    registration: OnceLock<Registration>,
    /// The reason why all further writes fail.
    closed: OnceLock<String>,
    requests: Requests,
    rollback: RollbackState,
    shortcuts: TrialResults,
    /// `None` without a cluster, or on a local image (`local.rs`).
    pub(crate) unconfirmed: Option<UnconfirmedWrites>,
    /// Closed while the volume is frozen. The owner and heartbeat sectors bypass it.
    pub(crate) barrier: FreezeBarrier,
}

impl GuardedDevice {
    /// Wraps the device. If it `is_shared`, writes fail until [`Self::start_lease`] and [`Self::set_ownership`] are
    /// called.
    pub(crate) fn new(device: DeviceFile, is_shared: bool) -> Arc<Self> {
        Arc::new(Self {
            unconfirmed: (is_shared && !device.is_local_image()).then(UnconfirmedWrites::default),
            device: Arc::new(device),
            is_shared,
            lease: OnceLock::new(),
            ownership: OnceLock::new(),
            registration: OnceLock::new(),
            closed: OnceLock::new(),
            requests: Requests::default(),
            rollback: RollbackState::default(),
            shortcuts: TrialResults::default(),
            barrier: FreezeBarrier::default(),
        })
    }

    pub(crate) fn start_lease(&self, client: &Client) -> io::Result<()> {
        let lease = LeaseTimer::start_for(client, Some(Arc::clone(&self.device)))?;
        assert!(self.lease.set(lease).is_ok(), "a node has one session");
        Ok(())
    }

    pub(crate) fn set_ownership(&self, ownership: Arc<VolumeOwnership>) {
        assert!(self.ownership.set(ownership).is_ok(), "a node mounts once");
    }

    pub(crate) fn set_registration(&self, registration: Registration) -> &Registration {
        assert!(self.registration().is_none(), "a node has one key");
        self.registration.get_or_init(|| registration)
    }

    /// Returns the node's key, if the volume uses reservations.
    pub(crate) fn registration(&self) -> Option<&Registration> {
        self.registration.get()
    }

    /// Returns whether a recent heartbeat proves that this cluster still owns the volume.
    pub(crate) fn has_recent_heartbeat(&self) -> bool {
        self.ownership
            .get()
            .is_some_and(|ownership| !ownership.is_due())
    }

    /// Writes a heartbeat unless the last one is recent. Fails if the cluster has lost the volume.
    pub(crate) fn heartbeat(&self) -> io::Result<()> {
        self.ownership.get().map_or(Ok(()), |it| it.confirm(self))
    }

    /// Returns the oldest request that the device has yet to serve, and its age. Time spent paused does not count.
    pub(crate) fn oldest_request(&self) -> Option<(&'static str, Duration)> {
        self.requests.oldest()
    }

    pub(crate) fn latencies(&self) -> Latencies {
        self.requests.latencies.clone()
    }

    /// Makes all further writes fail.
    pub(crate) fn close(&self, why: &str) {
        self.closed.get_or_init(|| why.to_owned());
    }

    /// Makes all further writes fail, and waits for those in progress. The node may close its session only after this,
    /// because the cluster then releases the node's locks at once.
    pub(crate) fn stop_writes(&self) {
        self.close("the node has left");
        if let Some(lease) = self.lease.get() {
            lease.await_writes();
        }
    }

    /// Returns whether a write may still reach the volume, even after [`Self::stop_writes`].
    pub(crate) fn has_unconfirmed_writes(&self) -> bool {
        self.unconfirmed
            .as_ref()
            .is_some_and(UnconfirmedWrites::any)
    }

    /// Calls `stop_writes`, then does one last write, at an offset below the superblock. Fails instead of waiting for
    /// the lease.
    pub(super) fn stop_writes_with(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<()> {
        self.stop_writes();
        if self.has_unconfirmed_writes() {
            return Err(io::Error::other("a failed write may still arrive"));
        }
        let lease = self.lease.get().ok_or(io::ErrorKind::NotConnected)?;
        let permit = lease.permit_unless(|| self.check_open())?;
        self.with_key("write", || self.device.write(offset, bufs))?;
        drop(permit);
        self.with_key("flush", || self.device.flush())
    }

    /// Runs `write`, which changes the device from byte `offset` on, if the node is allowed to write.
    fn guard_write<T>(&self, offset: u64, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        // A heartbeat that arrives late harms no data. At worst it prevents another cluster from using the volume.
        let Some(unconfirmed) = self.unconfirmed.as_ref().filter(|_| offset != BEAT_OFFSET) else {
            return self.write_if_allowed(offset, write);
        };
        let has_failed = Cell::new(false);
        let result = self.write_if_allowed(offset, || {
            let result = unconfirmed.during(&write);
            if let Some(error) = result.as_ref().err().filter(|error| may_arrive(error)) {
                has_failed.set(true);
                if !self.may_repeat(error) {
                    self.give_up(error);
                }
            }
            result
        });
        if let Some(error) = result.as_ref().err().filter(|_| has_failed.get()) {
            self.give_up(error);
        }
        result
    }

    /// Returns whether a driver has reported a path failure, after which multipath would also retry a write. In
    /// contrast, a timeout or a network filesystem's error only means that the kernel has stopped waiting.
    fn may_repeat(&self, error: &io::Error) -> bool {
        match error.raw_os_error() {
            Some(libc::ENOLINK) => true,
            Some(libc::ETIMEDOUT) => false,
            _ => is_path_error(error) && self.device.is_block_device(),
        }
    }

    /// Ends the node while the failed write's glock is still held, because the write could land on the next holder's
    /// data.
    fn give_up(&self, error: &io::Error) {
        let why = format!(
            "a write has failed and may still arrive, so the node needs its fence: {error}"
        );
        self.close(&why);
        if let Some(lease) = self.lease.get() {
            lease.abandon(&why);
        }
    }

    fn write_if_allowed<T>(&self, offset: u64, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let _inside = (offset >= SUPERBLOCK_OFFSET).then(|| self.barrier.enter());
        self.requests.repeat(|| {
            loop {
                if offset >= SUPERBLOCK_OFFSET {
                    self.check_if_due()?;
                }
                let permit = self.is_shared.then(|| self.permit(offset)).transpose()?;
                self.check_open()?;
                let result = self.with_key("write", &write);
                if !permit.is_some_and(|permit| permit.was_revoked()) {
                    return self.under_lease(result);
                }
            }
        })
    }

    fn check_open(&self) -> io::Result<()> {
        match self.closed.get() {
            Some(why) => Err(io::Error::other(format!("the volume was withdrawn: {why}"))),
            None => Ok(()),
        }
    }

    fn with_key<T>(&self, kind: &'static str, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let _request = self.requests.begin(kind);
        if let Some(registration) = self.registration() {
            return registration.write(write);
        }
        write().map_err(|error| match error.raw_os_error() {
            Some(libc::EBADE) => io::Error::other(
                "the device is reserved for other hosts; fs-node reservations shows and clears their keys",
            ),
            _ => error,
        })
    }

    fn permit(&self, offset: u64) -> io::Result<Permit> {
        let early = || io::Error::other("the node has not joined the volume's cluster");
        // The owner and heartbeat sectors lie before the superblock.
        let ownership =
            (offset >= SUPERBLOCK_OFFSET).then(|| self.ownership.get().ok_or_else(early));
        let (ownership, lease) = (ownership.transpose()?, self.lease.get().ok_or_else(early)?);
        loop {
            ownership.map_or(Ok(()), |ownership| ownership.confirm(self))?;
            let permit = lease.permit_unless(|| self.check_open())?;
            // The heartbeat may have expired while this thread waited for the lease.
            if !ownership.is_some_and(|ownership| ownership.is_due()) {
                return Ok(permit);
            }
        }
    }

    /// Delays the result of an operation that ended after the lease expired, and fails it unless the lease is renewed.
    /// A read may have returned another file's data, and a write may have arrived after the journal's replay.
    fn under_lease<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if let Some(lease) = self.lease.get() {
            lease.confirm(|| self.check_open())?;
        }
        result
    }
}

impl Store for GuardedDevice {
    fn size(&self) -> u64 {
        self.device.size()
    }

    fn read(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize> {
        let read = || {
            let _request = self.requests.begin("read");
            stop_point("before-read");
            self.device.read(offset, bufs)
        };
        self.requests.repeat(|| self.under_lease(read()))
    }

    fn write(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize> {
        let is_heartbeat = offset < SUPERBLOCK_OFFSET;
        self.guard_write(offset, || {
            stop_point(if is_heartbeat {
                "before-beat"
            } else {
                "before-write"
            });
            let written = self.device.write(offset, bufs);
            if !is_heartbeat {
                self.note_write();
                stop_point("after-write");
            }
            written
        })
    }

    fn flush(&self) -> io::Result<()> {
        self.requests
            .repeat(|| self.under_lease(self.flush_device()))?;
        // A flush that has waited through an outage of the storage succeeds even if the outage has lost its data.
        self.check_if_due()
    }

    fn alignment(&self) -> usize {
        self.device.alignment()
    }

    fn discard(&self, offset: u64, len: u64) -> io::Result<()> {
        self.take(Shortcut::Discard, offset, len)
    }

    fn may_bypass(&self, _offset: u64, _len: usize, _writes: bool) -> bool {
        true
    }

    fn zero(&self, offset: u64, len: u64) -> io::Result<()> {
        stop_point("before-zeroing");
        self.take(Shortcut::Zero, offset, len)
    }
}

impl fmt::Debug for GuardedDevice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GuardedDevice").field(&self.device).finish()
    }
}
