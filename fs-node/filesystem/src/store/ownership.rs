//! The device I/O for volume ownership, which keeps two clusters from using one volume, like ext4's multi-mount
//! protection. [`fs_core::tenure`] has the protocol, and `node/membership.rs` takes the locks that go with it.
//!
//! Two clusters have separate lock servers, so they can see each other only on the disk. Three sectors serve that
//! purpose:
//!
//! - The *owner* sector names the cluster that owns the volume.
//! - That cluster's nodes keep rewriting the *heartbeat* sector. Each heartbeat allows a node to write for most of a
//!   lease.
//! - If heartbeats take more than half a lease, a node marks the ownership as *slow* in the third sector, which
//!   lengthens the lease.
//!
//! A *bid* is an attempt to become the owner. The bidder watches the heartbeat sector, and wins if no heartbeat arrives
//! for one lease.
//!
//! If the storage has lost writes, a node replaces the ownership id in the owner sector by the *old-copy mark*. Nodes of
//! every version then withdraw, as they do if another cluster has taken the volume.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;
use std::{env, io, thread};

use dlm_admin::internal::OLD_COPY;
use dlm_locks::{Servers, SessionId};
use fs_core::gfs2::Block;
use fs_core::tenure::{
    BEAT_OFFSET, Beat, Bid, Input, OWNER_OFFSET, Output, Owner, SECTOR_BYTES, SLOW_FACTOR,
    SLOW_OFFSET,
};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Builder;

use super::takeover::{self, Silence};
use super::{AlignedBuf, DeviceFile, RawBuf, Store, read_block};
use crate::locked;

/// The interval between two reads of the recorded owner's heartbeat.
const WATCH_PAUSE: Duration = Duration::from_millis(50);

/// How long [`is_copy`] waits for a node to complete a heartbeat on the original device.
const PROOF_MAX: Duration = Duration::from_secs(5);

/// After this many slow heartbeats in a row, a node marks the ownership as slow. A single slow heartbeat may be due to
/// a path failover.
const SLOW_HEARTBEATS: u64 = 2;

/// The ownership id that marks a disk as an old copy.
const OLD_COPY_MARK: u64 = u64::from_be_bytes(*b"old copy");

/// A node's part in its cluster's ownership of the volume.
pub(crate) struct VolumeOwnership {
    lease_us: u64,
    /// The last heartbeat. The mutex is held while the next heartbeat is written.
    heartbeat: Mutex<Beat>,
    /// The `CLOCK_BOOTTIME` value from which a write needs a new heartbeat first, in microseconds.
    due_us: AtomicU64,
    /// How many heartbeats in a row were slow. It stays at [`SLOW_HEARTBEATS`] once the ownership is marked as slow.
    slow_heartbeats: AtomicU64,
    lost: OnceLock<String>,
}

impl VolumeOwnership {
    pub(crate) fn new(owner: &Owner, session: SessionId) -> Self {
        Self {
            lease_us: owner.lease_us,
            heartbeat: Mutex::new(Beat {
                tenure: owner.tenure,
                session: session.0,
                count: 0,
            }),
            due_us: AtomicU64::new(0),
            slow_heartbeats: AtomicU64::new(0),
            lost: OnceLock::new(),
        }
    }

    /// Returns how often the node should write a heartbeat, so that no other write has to wait for one.
    pub(crate) const fn period(&self) -> Duration {
        Duration::from_micros(self.lease_us / 4)
    }

    /// Returns why the cluster has lost the volume, if it has.
    pub(crate) fn lost(&self) -> Option<&str> {
        self.lost.get().map(String::as_str)
    }

    /// Returns whether a write needs a new heartbeat first.
    pub(super) fn is_due(&self) -> bool {
        now_us() >= self.due_us.load(Ordering::Acquire)
    }

    /// Checks that the node may write. Writes a heartbeat first if the last heartbeat is too old, as it is after the
    /// device has hung.
    pub(super) fn confirm(&self, device: &dyn Store) -> io::Result<()> {
        // Repeat, because a slow heartbeat may have expired by the time it completes. A second slow one lengthens the
        // lease.
        while self.is_due() {
            let mut heartbeat = locked(&self.heartbeat);
            if self.is_due() {
                self.renew(device, &mut heartbeat)?;
            }
        }
        Ok(())
    }

    /// Writes a heartbeat, and checks that the owner sector still has this cluster's ownership id.
    pub(crate) fn heartbeat(&self, device: &dyn Store) -> io::Result<()> {
        self.renew(device, &mut locked(&self.heartbeat))
    }

    fn renew(&self, device: &dyn Store, heartbeat: &mut Beat) -> io::Result<()> {
        if self.lost.get().is_none() {
            let began_us = now_us();
            heartbeat.count += 1;
            write(device, BEAT_OFFSET, |sector| heartbeat.encode(sector))?;
            let why = match read_owner(device)? {
                Some(owner) if owner.tenure == heartbeat.tenure => {
                    return self.extend(device, heartbeat, began_us);
                }
                Some(owner) if is_old_copy_mark(&owner) => OLD_COPY.to_owned(),
                Some(owner) => format!("{owner} has taken the volume"),
                None => "another program has overwritten the start of the volume".to_owned(),
            };
            self.due_us.store(0, Ordering::Release);
            self.lost.get_or_init(|| why);
        }
        Err(io::Error::other(self.lost().unwrap_or_default()))
    }

    /// Lets the node write after a heartbeat that began at `began_us` and has confirmed the ownership.
    fn extend(&self, device: &dyn Store, heartbeat: &Beat, began_us: u64) -> io::Result<()> {
        let before = self.slow_heartbeats.load(Ordering::Relaxed);
        let factor = if before == SLOW_HEARTBEATS {
            SLOW_FACTOR
        } else {
            1
        };
        // The last quarter is the margin for a write to get from the check to the device.
        let due_us = began_us + self.lease_us * factor / 4 * 3;
        self.due_us.store(due_us, Ordering::Release);
        if before < SLOW_HEARTBEATS {
            let is_slow = now_us() - began_us > self.lease_us / 2;
            let slow_heartbeats = if is_slow { before + 1 } else { 0 };
            if slow_heartbeats == SLOW_HEARTBEATS {
                write(device, SLOW_OFFSET, |sector| heartbeat.encode(sector))?;
                let timeout = Duration::from_micros(self.lease_us * SLOW_FACTOR);
                tracing::warn!(
                    "disk heartbeats are late; raising their timeout to {} s",
                    timeout.as_secs_f64()
                );
            }
            self.slow_heartbeats
                .store(slow_heartbeats, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Writes the old-copy mark. Fails if this cluster no longer owns the volume, which may have been repaired since.
    pub(super) fn mark_as_old_copy(&self, device: &dyn Store) -> io::Result<()> {
        self.heartbeat(device)?;
        let mut owner = read_owner(device)?.ok_or(io::ErrorKind::NotFound)?;
        owner.tenure = OLD_COPY_MARK;
        write(device, OWNER_OFFSET, |sector| owner.encode(sector))
    }

    /// Frees the volume, so that its next mount need not wait. The caller must be the last node.
    pub(crate) fn end(&self, device: &dyn Store) -> io::Result<()> {
        self.heartbeat(device)?;
        self.due_us.store(0, Ordering::Release);
        write(device, OWNER_OFFSET, |_| {})?;
        device.flush()
    }
}

/// Returns whether a node has found that the disk with this owner sector is an old copy.
pub(crate) const fn is_old_copy_mark(owner: &Owner) -> bool {
    owner.tenure == OLD_COPY_MARK
}

/// Starts a bid from the device's current heartbeat.
pub(crate) fn begin_bid(device: &dyn Store) -> io::Result<Bid> {
    let heartbeat = read_heartbeat(device)?;
    Ok(Bid::new(now_us(), heartbeat))
}

type FillSector<'a> = &'a dyn Fn(&mut [u8]);

/// Runs a bid, and returns whether the volume is free. Writes nothing if `record`, which fills the owner sector, is
/// `None`. `pause` sleeps, and cancels the bid by failing. Before the bid replaces an owner whose heartbeats have
/// stopped, `ask` ([`Silence::check`]) asks the lock servers, and fails if one of that owner's nodes may still write.
pub(crate) fn run_bid(
    device: &dyn Store,
    mut bid: Bid,
    record: Option<FillSector<'_>>,
    pause: impl Fn(Duration) -> io::Result<()>,
    ask: impl Fn(&Owner) -> io::Result<()>,
) -> io::Result<bool> {
    let (mut output, mut former_owner) = (Output::ReadBeat, None);
    loop {
        if let Some(former_owner) = former_owner.take_if(|_| output == Output::WriteOwner) {
            ask(&former_owner)?;
            output = Output::ReadBeat;
        }
        let input = match (output, record) {
            (Output::Won, _) | (Output::WriteOwner, None) => return Ok(true),
            (Output::InUse, _) => return Ok(false),
            (Output::ReadBeat, _) => Input::Beat(read_heartbeat(device)?),
            (Output::WatchBeat, _) => {
                pause(WATCH_PAUSE)?;
                Input::Beat(read_heartbeat(device)?)
            }
            (Output::ReadOwner, _) => {
                former_owner = read_owner(device)?;
                let slow = Beat::decode(&read(device, SLOW_OFFSET)?).tenure;
                let factor = |one: &Owner| if one.tenure == slow { SLOW_FACTOR } else { 1 };
                Input::Owner(former_owner.as_ref().map(|one| one.lease_us * factor(one)))
            }
            (Output::WriteOwner, Some(record)) => {
                write(device, OWNER_OFFSET, record)?;
                device.flush()?;
                Input::Written
            }
        };
        let is_over = output == Output::WatchBeat && has_test_ended_ownership();
        output = bid.step(if is_over { u64::MAX } else { now_us() }, input);
    }
}

/// In a debug build, a test can end the wait for a heartbeat early, by creating the file that `GLOCKWORK_TENURE_END`
/// names.
fn has_test_ended_ownership() -> bool {
    cfg!(debug_assertions)
        && env::var_os("GLOCKWORK_TENURE_END").is_some_and(|file| Path::new(&file).exists())
}

/// Returns the cluster whose nodes write to the volume at `path`, if any. Blocks for one lease if they crashed.
///
/// # Errors
/// If the device cannot be opened or read.
#[doc(hidden)]
pub fn live_owner(path: &Path) -> io::Result<Option<Owner>> {
    find_owner(path, false, |_| Ok(()))
}

/// Works like [`live_owner`] for a command that is about to write. If there is no heartbeat, it asks the lock servers,
/// and then erases the owner sector: the owner's nodes may be merely suspended, and must not resume with stale caches.
///
/// # Errors
/// `ResourceBusy` if the servers know a node that may still write.
#[doc(hidden)]
pub fn live_owner_asking(path: &Path, silence: &Silence) -> io::Result<Option<Owner>> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    find_owner(path, true, |owner| runtime.block_on(silence.check(owner)))
}

/// Returns whether a node of `lockspace` completes a heartbeat that does not arrive on the device at `path`.
///
/// # Errors
/// If the device cannot be opened or read.
#[doc(hidden)]
pub fn is_copy(path: &Path, servers: &Servers, lockspace: &str) -> io::Result<bool> {
    let device = DeviceFile::open(path).map_err(io::Error::other)?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let before = read_heartbeat(&device)?;
    let has_written_heartbeat = runtime.block_on(takeover::any_node_writes_heartbeats(
        servers, lockspace, PROOF_MAX,
    ));
    Ok(has_written_heartbeat && read_heartbeat(&device)? == before)
}

fn find_owner(
    path: &Path,
    erases: bool,
    ask: impl Fn(&Owner) -> io::Result<()>,
) -> io::Result<Option<Owner>> {
    let device = DeviceFile::open(path).map_err(io::Error::other)?;
    let pause = |length| {
        thread::sleep(length);
        Ok(())
    };
    let (bid, owner) = (begin_bid(&device)?, read_owner(&device)?);
    let erase: &dyn Fn(&mut [u8]) = &|_| {};
    let record = (erases && owner.is_some()).then_some(erase);
    match run_bid(&device, bid, record, pause, ask) {
        Ok(true) => {
            if owner.as_ref().is_some_and(is_old_copy_mark) {
                tracing::warn!("{OLD_COPY}; check it with fsck.gfs2 before programs use it");
            }
            Ok(None)
        }
        Ok(false) => Ok(read_owner(&device)?.or(owner)),
        // The device is reserved for other hosts, and the command will remove their keys.
        Err(error) if error.raw_os_error() == Some(libc::EBADE) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) fn read_owner(device: &dyn Store) -> io::Result<Option<Owner>> {
    Ok(Owner::decode(&read(device, OWNER_OFFSET)?))
}

pub(crate) fn read_heartbeat(device: &dyn Store) -> io::Result<Beat> {
    Ok(Beat::decode(&read(device, BEAT_OFFSET)?))
}

pub(super) fn read(device: &dyn Store, offset: u64) -> io::Result<Block> {
    read_block(device, offset, SECTOR_BYTES)
}

pub(super) fn write(
    device: &dyn Store,
    offset: u64,
    encode: impl FnOnce(&mut [u8]),
) -> io::Result<()> {
    let mut sector = AlignedBuf::new(SECTOR_BYTES);
    encode(&mut sector);
    let (addr, len) = (sector.addr(), SECTOR_BYTES);
    match device.write(offset, &[RawBuf { addr, len }])? {
        SECTOR_BYTES => Ok(()),
        _ => Err(io::ErrorKind::WriteZero.into()),
    }
}

pub(super) fn now_us() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec.unsigned_abs() * 1_000_000 + now.tv_nsec.unsigned_abs() / 1000
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use fs_core::gfs2::disk::SUPERBLOCK_OFFSET;

    use super::*;
    use crate::store::{FaultyStore, StoreFault};

    #[test]
    fn on_a_slow_device_a_node_goes_on_writing_and_a_bidder_waits_for_it() {
        let file =
            tempfile::NamedTempFile::new_in(env::current_exe().unwrap().parent().unwrap()).unwrap();
        file.as_file().set_len(2 * SUPERBLOCK_OFFSET).unwrap();
        let device = std::sync::Arc::new(DeviceFile::open(file.path()).unwrap());
        let owner = Owner {
            tenure: 7,
            lease_us: 200_000,
            fenced: false,
            servers: String::new(),
            lockspace: String::new(),
            lock_table: String::new(),
            node: String::new(),
        };
        write(&*device, OWNER_OFFSET, |sector| owner.encode(sector)).unwrap();
        let slow = FaultyStore::new(device.clone());
        slow.fail(
            StoreFault::Delay(Duration::from_micros(owner.lease_us / 2)),
            None,
        );
        let ownership = VolumeOwnership::new(&owner, SessionId(1));
        ownership.confirm(&slow).unwrap();
        let free_us = Cell::new(0);
        let ask = |_: &Owner| {
            free_us.set(now_us());
            Ok(())
        };
        let pause = |length| {
            thread::sleep(length);
            Ok(())
        };
        assert!(run_bid(&*device, begin_bid(&*device).unwrap(), None, pause, ask).unwrap());
        assert!(free_us.get() > ownership.due_us.load(Ordering::Acquire));
    }
}
