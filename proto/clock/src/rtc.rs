//! Uses the real-time clock (RTC) to detect that this virtual machine was paused, so that leases expire on time.
//!
//! A hypervisor emulates the RTC from its host's time, so it may advance in a pause even if boot time and the time
//! stamp counter do not. The RTC counts seconds and is slow to read, so a thread watches it.
//!
//! A pause is missed if its length is, to the second, a multiple of 15 minutes, because that looks like a change of
//! time zone. It is also missed if the system's date is corrected before the thread next reads the clocks.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use crate::boot::US_PER_S;
use crate::counter::grantor_us;
use crate::cpu;

const READ_EVERY: Duration = Duration::from_millis(200);

/// The shortest pause that counts. A smaller difference between the clocks may come from the RTC's resolution.
const PAUSE_S_MIN: u64 = 2;

/// Time zones differ by multiples of this.
const ZONE_S: u64 = 15 * 60;

static PAUSED_US: AtomicU64 = AtomicU64::new(0);
static IS_WATCHED: LazyLock<bool> = LazyLock::new(|| cpu::is_virtual() && watch().is_some());

#[inline]
pub(crate) fn paused_us() -> u64 {
    PAUSED_US.load(Ordering::Relaxed)
}

/// Starts the thread at the first call, and returns whether it runs.
pub(crate) fn is_watched() -> bool {
    *IS_WATCHED
}

fn watch() -> Option<()> {
    let clock = File::open("/sys/class/rtc/rtc0/since_epoch").ok()?;
    let mut last = Reading::take(&clock)?;
    let thread = thread::Builder::new().name("pauses".into());
    let started = thread.spawn(move || {
        loop {
            thread::sleep(READ_EVERY);
            if let Some(reading) = Reading::take(&clock) {
                PAUSED_US.fetch_add(reading.paused_us_since(last), Ordering::Relaxed);
                last = reading;
            }
        }
    });
    started.ok().map(drop)
}

/// One reading of the RTC and of the system's date. [`grantor_us`], which may miss a pause, is read before and after.
#[derive(Clone, Copy)]
struct Reading {
    before_us: u64,
    rtc_s: u64,
    date_s: u64,
    after_us: u64,
}

impl Reading {
    fn take(clock: &File) -> Option<Self> {
        let before_us = grantor_us();
        let mut text = [0; 24];
        let length = clock.read_at(&mut text, 0).ok()?;
        Some(Self {
            before_us,
            rtc_s: str::from_utf8(&text[..length]).ok()?.trim().parse().ok()?,
            date_s: UNIX_EPOCH.elapsed().ok()?.as_secs(),
            after_us: grantor_us(),
        })
    }

    /// Returns how much further the RTC has advanced than `grantor_us`, or 0 if that does not indicate a pause.
    fn paused_us_since(self, earlier: Self) -> u64 {
        let seen_us = self.after_us.saturating_sub(earlier.before_us);
        let passed_s = self.rtc_s.saturating_sub(earlier.rtc_s);
        let missed_us = passed_s.saturating_mul(US_PER_S).saturating_sub(seen_us);
        // The RTC also jumps if hwclock, or the kernel under NTP, sets it to the system's date. So a jump is no pause
        // if the RTC now matches that date in some time zone.
        let apart_s = self.rtc_s.abs_diff(self.date_s) % ZONE_S;
        let was_set = apart_s.min(ZONE_S - apart_s) < PAUSE_S_MIN;
        match was_set || missed_us < PAUSE_S_MIN * US_PER_S + seen_us / 4 {
            true => 0,
            false => missed_us,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_rtc_jump_away_from_the_date_is_a_pause() {
        let reading = |(ms, rtc_s, date_s): (u64, u64, u64)| Reading {
            before_us: ms * 1000,
            rtc_s,
            date_s,
            after_us: ms * 1000,
        };
        for (what, earlier, later, paused_ms) in [
            ("a pause", (0, 100, 100), (200, 112, 100), 11_800),
            ("a second pause", (0, 112, 100), (200, 117, 100), 4800),
            ("the next second", (0, 130, 100), (200, 131, 100), 0),
            ("a stopped process", (0, 130, 100), (60_000, 191, 160), 0),
            ("the date is set", (0, 100, 100), (200, 100, 40), 0),
            ("RTC set to the date", (0, 40, 100), (200, 101, 100), 0),
            ("both are set", (0, 100, 100), (200, 500, 500), 0),
            ("summer time", (0, 3700, 100), (200, 7299, 100), 0),
            ("RTC set back", (0, 100, 100), (200, 40, 100), 0),
        ] {
            let paused_us = reading(later).paused_us_since(reading(earlier));
            assert_eq!(paused_us, paused_ms * 1000, "{what}");
        }
    }
}
