//! The clock that measures leases, in microseconds.
//!
//! A client must notice that its lease has expired even if it was not running at the time. `CLOCK_BOOTTIME` keeps
//! advancing while a process is stopped and while the host is suspended, but it may stand still while a hypervisor
//! pauses a virtual machine. So in a virtual machine on x86-64, this crate compares it with two other clocks: the CPU's
//! time stamp counter and the real-time clock (RTC). If the hypervisor stops those clocks too, the guest cannot detect
//! the pause.

mod boot;
mod counter;
mod cpu;
mod rtc;
mod skip;

use std::sync::atomic::{AtomicBool, Ordering};

pub use boot::boot_us;
pub use counter::grantor_us;

/// Set once both pause detectors are initialized, if the time stamp counter is not in use.
static ONLY_RTC: AtomicBool = AtomicBool::new(false);

/// Reads the clock of a process that only holds leases: boot time plus [`holder_paused_us`].
#[must_use]
#[inline]
pub fn holder_us() -> u64 {
    boot_us() + holder_paused_us()
}

/// Returns the total length of the pauses that the time stamp counter or the real-time clock has detected in this
/// process.
///
/// The real-time clock detects a pause slightly late, and only to the second. At worst, a lease holder that uses this
/// value gives up its lease early, which is safe. A grantor would revoke a lease early, so it must not use this
/// function.
#[must_use]
#[inline]
pub fn holder_paused_us() -> u64 {
    // Keep this fast: taking a cached lock reads this clock, and costs only a hundred nanoseconds in all.
    let paused_us = if ONLY_RTC.load(Ordering::Relaxed) {
        rtc::paused_us()
    } else {
        both_paused_us()
    };
    paused_us + skip::skipped_us()
}

#[inline(never)]
fn both_paused_us() -> u64 {
    rtc::is_watched();
    if !counter::is_watched() {
        ONLY_RTC.store(true, Ordering::Relaxed);
    }
    counter::paused_us() + rtc::paused_us()
}

/// Returns whether [`holder_us`] can jump ahead of boot time on this host. Kernel timers do not notice such a jump.
#[must_use]
pub fn can_jump() -> bool {
    counter::is_watched() || rtc::is_watched() || skip::is_watched()
}
