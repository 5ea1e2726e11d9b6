//! Boot time, to which the other clocks add the pauses that they detect.

use rustix::time::{ClockId, clock_gettime};

pub(crate) const US_PER_S: u64 = 1_000_000;

/// Reads boot time (`CLOCK_BOOTTIME`), which the kernel's timers and other processes use.
#[must_use]
#[inline]
pub fn boot_us() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec.unsigned_abs() * US_PER_S + now.tv_nsec.unsigned_abs() / 1000
}
