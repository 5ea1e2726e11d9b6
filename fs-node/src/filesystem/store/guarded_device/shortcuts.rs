//! Uses a device's zeroing and discard commands (its *shortcuts*) without trusting them. Some storage advertises such a
//! command and then fails it, and some reports success without zeroing anything. Both can depend on the request's size
//! and alignment: QEMU, for example, zeroes anything less than a whole unit with ordinary writes.
//!
//! So the node tests the real requests, whose blocks are locked against all other nodes. In a *trial*, it fills samples
//! of the range with a pattern, sends the command, and reads the samples back. The first zeroing request of each
//! [`Shape`] is a trial. Nothing relies on the contents of discarded blocks, so a discard needs no trial.
//!
//! If a command fails with `EIO`, the storage has either refused it or not responded. In the second case the command
//! may still be executed later, and destroy newer data. The node therefore repeats the command. It is *refused* if it
//! keeps failing at once, while ordinary writes to the same blocks succeed. Any other failure ends the node, as the
//! failure of an ordinary write does.
//!
//! This file and `guarded_device.rs` import each other, because a shortcut passes the same checks as any write.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use fs_core::reservations::SEAL_OFFSET;
use fs_core::tenure::SECTOR_BYTES;

use super::GuardedDevice;
use crate::filesystem::locked;
use crate::filesystem::store::unconfirmed::may_arrive;
use crate::filesystem::store::{AlignedBuf, RawBuf, Store, read_block};

/// The sector that gets a node's first command of each kind. Nothing reads this sector, so a command that times out
/// there does no harm. Nodes of earlier versions run their trials in the sector before it.
const SPARE_OFFSET: u64 = SEAL_OFFSET + 3 * SECTOR_BYTES as u64;

/// How many times a command has to fail to count as refused.
const REFUSALS: u32 = 3;

/// A failure that takes longer than this may be a timeout, which drivers also report as `EIO`.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(5);

const PATTERN: u8 = 0x5a;

#[derive(Clone, Copy, Debug)]
pub(super) enum Shortcut {
    Zero,
    Discard,
}

/// The properties of a range on which storage may base its handling of a zeroing request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    /// The length of the range's [`largest_unit`].
    unit_bytes: u64,
    /// Whether an end of the range is not aligned to that length.
    is_unaligned: bool,
}

impl Shape {
    fn of(range: &Range<u64>) -> Self {
        let unit = largest_unit(range);
        let unit_bytes = unit.end - unit.start;
        Self {
            unit_bytes,
            is_unaligned: !(range.start | range.end).is_multiple_of(unit_bytes),
        }
    }
}

/// Returns the longest part of a non-empty range whose length is a power of two, and that is aligned to its length.
fn largest_unit(range: &Range<u64>) -> Range<u64> {
    let lengths = (0..=(range.end - range.start).ilog2())
        .rev()
        .map(|shift| 1 << shift);
    let mut units = lengths.map(|len| {
        let start = range.start.next_multiple_of(len);
        start..start + len
    });
    let unit = units.find(|unit| unit.end <= range.end);
    unit.expect("a single byte is aligned")
}

#[derive(Default)]
pub(super) struct TrialResults {
    /// Whether each shortcut may be used. `None` before its first command.
    is_usable: [Mutex<Option<bool>>; 2],
    /// The shapes that have passed a trial. There are at most two for each power of two.
    passed: Mutex<BTreeSet<Shape>>,
}

/// How the device has responded to a command.
enum Response {
    Done,
    /// The command has failed, and will not be executed later.
    Rejected,
    /// The command has failed in a way that leaves it unconfirmed.
    Failed {
        error: io::Error,
        took: Duration,
    },
}

impl GuardedDevice {
    /// Fails with `EOPNOTSUPP` if the caller has to do without the shortcut. The range's contents are then undefined.
    pub(super) fn take(&self, shortcut: Shortcut, offset: u64, len: u64) -> io::Result<()> {
        let range = offset..offset + len;
        let is_done = !range.is_empty()
            && self.offers(shortcut)
            && match shortcut {
                Shortcut::Zero => self.zero_checked(&range)?,
                Shortcut::Discard => self.execute(shortcut, &range)?,
            };
        if !is_done {
            self.check_open()?;
            return Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP));
        }
        self.note_write();
        Ok(())
    }

    fn send(&self, shortcut: Shortcut, range: &Range<u64>) -> io::Result<()> {
        let (offset, len) = (range.start, range.end - range.start);
        match shortcut {
            Shortcut::Zero => self.device.zero(offset, len),
            Shortcut::Discard => self.device.discard(offset, len),
        }
    }

    fn offers(&self, shortcut: Shortcut) -> bool {
        let mut is_usable = locked(&self.shortcuts.is_usable[shortcut as usize]);
        *is_usable.get_or_insert_with(|| {
            let send = || {
                self.send(
                    shortcut,
                    &(SPARE_OFFSET..SPARE_OFFSET + SECTOR_BYTES as u64),
                )
            };
            let is_accepted =
                (0..REFUSALS).any(|_| self.write_if_allowed(SPARE_OFFSET, send).is_ok());
            if !is_accepted {
                log_unusable(shortcut);
            }
            is_accepted
        })
    }

    fn stop_using(&self, shortcut: Shortcut) {
        if locked(&self.shortcuts.is_usable[shortcut as usize]).replace(false) != Some(false) {
            log_unusable(shortcut);
        }
    }

    /// Zeroes a range, in a trial if its shape is new. Returns whether the range is zeroed.
    fn zero_checked(&self, range: &Range<u64>) -> io::Result<bool> {
        let shape = Shape::of(range);
        if locked(&self.shortcuts.passed).contains(&shape) {
            return self.execute(Shortcut::Zero, range);
        }
        let (unit, len) = (largest_unit(range), self.alignment() as u64);
        let samples = BTreeSet::from([range.start, unit.start, unit.end - len, range.end - len]);
        for &offset in &samples {
            self.write_sample(offset)?;
        }
        if !self.execute(Shortcut::Zero, range)? {
            return Ok(false);
        }
        for &offset in &samples {
            if read_block(self, offset, len as usize)?
                .iter()
                .any(|&byte| byte != 0)
            {
                self.stop_using(Shortcut::Zero);
                return Ok(false);
            }
        }
        locked(&self.shortcuts.passed).insert(shape);
        Ok(true)
    }

    /// Fills the device's smallest unit at `offset` with the pattern.
    fn write_sample(&self, offset: u64) -> io::Result<()> {
        let len = self.alignment();
        let mut sample = AlignedBuf::new(len);
        sample.fill(PATTERN);
        let addr = sample.addr();
        match self.write(offset, &[RawBuf { addr, len }])? {
            written if written == len => Ok(()),
            _ => Err(io::ErrorKind::WriteZero.into()),
        }
    }

    /// Sends a command, and returns whether the device has executed it. Ends the node if the command may still arrive.
    fn execute(&self, shortcut: Shortcut, range: &Range<u64>) -> io::Result<bool> {
        let (error, took) = match self.attempt(shortcut, range)? {
            Response::Done => return Ok(true),
            Response::Rejected => return Ok(false),
            // The command stays unconfirmed, as a write does that is repeated on another path.
            Response::Failed { error, .. } if self.may_repeat(&error) => return Ok(false),
            Response::Failed { error, took } => (error, took),
        };
        if !is_prompt(&error, took) || !self.keeps_failing(shortcut, range, &error) {
            self.give_up(&error);
            return Err(error);
        }
        for _ in 0..REFUSALS {
            self.unconfirmed.iter().for_each(|it| it.confirm());
        }
        self.stop_using(shortcut);
        Ok(false)
    }

    /// Repeats a command that has failed with the error `first`. Returns whether it always fails promptly and with the
    /// same error, although an ordinary write succeeds after each failure.
    fn keeps_failing(&self, shortcut: Shortcut, range: &Range<u64>, first: &io::Error) -> bool {
        let can_write = || self.write_sample(range.start).is_ok();
        let fails_again = || match self.attempt(shortcut, range) {
            Ok(Response::Failed { error, took }) => {
                error.raw_os_error() == first.raw_os_error() && is_prompt(&error, took)
            }
            _ => false,
        };
        can_write() && (1..REFUSALS).all(|_| fails_again() && can_write())
    }

    /// Sends a command without retrying it after an error, because ordinary writes can replace it.
    fn attempt(&self, shortcut: Shortcut, range: &Range<u64>) -> io::Result<Response> {
        // A failure is kept outside of the result, because the command is sent again if its write permit was revoked.
        let failure = Cell::new(None);
        let result = self.write_if_allowed(range.start, || {
            let (send, since) = (|| self.send(shortcut, range), Instant::now());
            let sent = match &self.unconfirmed {
                Some(unconfirmed) => unconfirmed.during(send),
                None => send(),
            };
            match sent {
                Ok(()) => Ok(Response::Done),
                // A reservation conflict concerns the node's key, and not the command.
                Err(error) if error.raw_os_error() == Some(libc::EBADE) => Err(error),
                Err(error) => {
                    if self.unconfirmed.is_some() && may_arrive(&error) {
                        let took = since.elapsed();
                        failure.set(Some(Response::Failed { error, took }));
                    }
                    Ok(Response::Rejected)
                }
            }
        });
        failure.take().map_or(result, Ok)
    }
}

/// Returns whether a failure can be the storage's own response, and not a timeout.
fn is_prompt(error: &io::Error, took: Duration) -> bool {
    error.raw_os_error() != Some(libc::ETIMEDOUT) && took < REFUSAL_TIME_MAX
}

fn log_unusable(shortcut: Shortcut) {
    tracing::info!(command = ?shortcut, "this command does not work on the device; not using it");
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    #[test]
    fn requests_of_one_length_have_different_shapes_if_only_one_covers_a_whole_unit() {
        let shape = |start: u64, len: u64| {
            let shape = Shape::of(&(start..start + len));
            (shape.unit_bytes, shape.is_unaligned)
        };
        assert_eq!(shape(3 * MIB, MIB), (MIB, false));
        assert_eq!(shape(3 * MIB + 4 * KIB, MIB), (512 * KIB, true));
        assert_eq!(shape(3 * MIB + 4 * KIB, 2 * MIB), (MIB, true));
        assert_eq!(largest_unit(&(4 * KIB..9 * MIB)), 4 * MIB..8 * MIB);
    }
}
