//! Tests a device's zeroing and discard commands (its *shortcuts*) before using them. Some storage advertises such a
//! command and then fails it, and some reports success without zeroing anything.
//!
//! The test, called a *trial*, uses a dedicated sector. If a trial's command fails but reaches the disk later, it does
//! no harm, so the node can continue.
//!
//! This file and `guarded_device.rs` import each other, because a trial passes the same checks as any write.

use std::io;
use std::sync::Mutex;

use fs_core::reservations::SEAL_OFFSET;
use fs_core::tenure::SECTOR_BYTES;

use super::GuardedDevice;
use crate::filesystem::locked;
use crate::filesystem::store::{AlignedBuf, RawBuf, Store, read_block};

/// Neither gfs2 nor any of our records uses this sector.
const TRIAL_OFFSET: u64 = SEAL_OFFSET + 2 * SECTOR_BYTES as u64;

/// A trial is repeated, because another node's concurrent trial can make it fail.
const TRIALS_MAX: usize = 3;

#[derive(Clone, Copy, Debug)]
pub(super) enum Shortcut {
    Zero,
    Discard,
}

/// Whether each shortcut works. `None` before its trial.
#[derive(Default)]
pub(super) struct TrialResults([Mutex<Option<bool>>; 2]);

impl GuardedDevice {
    /// Fails with `EOPNOTSUPP` if the caller has to do without the shortcut.
    pub(super) fn take(&self, shortcut: Shortcut, offset: u64, len: u64) -> io::Result<()> {
        let unsupported = || Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP));
        if !self.offers(shortcut)? {
            return unsupported();
        }
        match self.guard_write(offset, || self.send(shortcut, offset, len)) {
            // If the command could still arrive, `guard_write` has closed the device.
            Err(error) if error.raw_os_error().is_some() && self.check_open().is_ok() => {
                unsupported()
            }
            result => result,
        }
    }

    fn send(&self, shortcut: Shortcut, offset: u64, len: u64) -> io::Result<()> {
        match shortcut {
            Shortcut::Zero => self.device.zero(offset, len),
            Shortcut::Discard => self.device.discard(offset, len),
        }
    }

    fn offers(&self, shortcut: Shortcut) -> io::Result<bool> {
        let mut result = locked(&self.shortcuts.0[shortcut as usize]);
        if let Some(works) = *result {
            return Ok(works);
        }
        let mut works = false;
        for _ in 0..TRIALS_MAX {
            works = works || self.passes_trial(shortcut)?;
        }
        if !works {
            tracing::info!(command = ?shortcut, "this command does not work on the device; not using it");
        }
        Ok(*result.insert(works))
    }

    fn passes_trial(&self, shortcut: Shortcut) -> io::Result<bool> {
        let send = || self.send(shortcut, TRIAL_OFFSET, SECTOR_BYTES as u64);
        let is_accepted = || self.write_if_allowed(TRIAL_OFFSET, send).is_ok();
        // Nothing relies on the contents of discarded blocks.
        if matches!(shortcut, Shortcut::Discard) {
            return Ok(is_accepted());
        }
        let mut sector = AlignedBuf::new(SECTOR_BYTES);
        sector.fill(0x5a);
        let (addr, len) = (sector.addr(), SECTOR_BYTES);
        Ok(self.write(TRIAL_OFFSET, &[RawBuf { addr, len }])? == len
            && is_accepted()
            && read_block(self, TRIAL_OFFSET, len)?
                .iter()
                .all(|&byte| byte == 0))
    }
}
