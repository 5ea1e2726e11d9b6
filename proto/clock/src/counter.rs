//! Detects that a hypervisor has paused this virtual machine, so that leases expire on time. During a pause the
//! CPU's time stamp counter advances, and boot time (`CLOCK_BOOTTIME`) does not.
//!
//! Every clock reading checks the counter, so no thread can get a stale time after a pause. The two clocks are compared
//! only if the counter has advanced by [`COMPARE_US`] since the last comparison.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{array, fs, thread};

use parking_lot::Mutex;

use crate::boot::boot_us;
use crate::cpu;

const COMPARE_US: f64 = 20_000.0;

/// A smaller difference does not count as a pause.
const PAUSE_US_MIN: f64 = 50_000.0;

/// How much faster than boot time the counter may seem to run. A time daemon can slew boot time by a tenth either way.
const DRIFT_MAX: f64 = 0.25;

/// The counter's rate is the median of this many intervals, so that intervals with a pause or a suspend do not skew it.
const INTERVALS: usize = 15;

static WATCH: LazyLock<Option<Watch>> = LazyLock::new(|| is_second_clock().then(Watch::start));

/// Reads the clock of a process that grants leases: boot time, plus the pauses that the time stamp counter shows. A
/// pause counts from the first reading after it.
#[must_use]
#[inline]
pub fn grantor_us() -> u64 {
    boot_us() + paused_us()
}

#[inline]
pub(crate) fn paused_us() -> u64 {
    WATCH.as_ref().map_or(0, Watch::paused_us)
}

pub(crate) fn is_watched() -> bool {
    WATCH.is_some()
}

/// Returns whether this is a virtual machine whose kernel trusts the counter but uses another clock source. The kernel
/// removes the counter from its list if the counter changes its rate or differs between CPUs.
fn is_second_clock() -> bool {
    let names_it = |which: &str| {
        let path = format!("/sys/devices/system/clocksource/clocksource0/{which}_clocksource");
        let names = fs::read_to_string(path).unwrap_or_default();
        names.split_whitespace().any(|name| name == "tsc")
    };
    cpu::is_virtual() && names_it("available") && !names_it("current")
}

struct Watch {
    meter: Mutex<Meter>,
    /// The counter at the last comparison.
    compared: AtomicU64,
    /// [`COMPARE_US`] in ticks.
    span: u64,
    paused_us: AtomicU64,
}

impl Watch {
    fn start() -> Self {
        let meter = Meter::new(|| {
            thread::sleep(Duration::from_micros(100));
            Reading::take()
        });
        Self {
            compared: AtomicU64::new(meter.last.ticks),
            span: (meter.rate() * COMPARE_US) as u64,
            meter: Mutex::new(meter),
            paused_us: AtomicU64::new(0),
        }
    }

    #[inline]
    fn paused_us(&self) -> u64 {
        if self.is_due() {
            self.compare();
        }
        self.paused_us.load(Ordering::Relaxed)
    }

    #[inline]
    fn is_due(&self) -> bool {
        let compared = self.compared.load(Ordering::Acquire);
        cpu::ticks().abs_diff(compared) > self.span
    }

    #[cold]
    fn compare(&self) {
        let mut meter = self.meter.lock();
        if !self.is_due() {
            return;
        }
        let reading = Reading::take();
        let paused_us = meter.step(reading);
        self.paused_us.fetch_add(paused_us, Ordering::Relaxed);
        self.compared.store(reading.ticks, Ordering::Release);
    }
}

/// A counter value between two readings of boot time, because the thread may be preempted at any point.
#[derive(Clone, Copy)]
struct Reading {
    before_us: u64,
    ticks: u64,
    after_us: u64,
}

impl Reading {
    fn take() -> Self {
        Self {
            before_us: boot_us(),
            ticks: cpu::ticks(),
            after_us: boot_us(),
        }
    }

    /// Returns the highest rate, in ticks per microsecond, that fits both readings. A rate that is too high only
    /// underestimates pauses.
    fn rate_since(self, earlier: Self) -> f64 {
        let shortest_us = self.before_us.saturating_sub(earlier.after_us + 1).max(1);
        self.ticks.abs_diff(earlier.ticks) as f64 / shortest_us as f64
    }
}

/// Finds pauses in a series of readings.
struct Meter {
    last: Reading,
    rates: [f64; INTERVALS],
    /// Whether the counter has ever gone backwards. If so, it may differ between CPUs, and a step forward does not
    /// prove a pause.
    is_erratic: bool,
}

impl Meter {
    fn new(mut read: impl FnMut() -> Reading) -> Self {
        let first = read();
        let rates = array::from_fn(|_| read().rate_since(first));
        Self {
            last: read(),
            rates,
            is_erratic: false,
        }
    }

    fn rate(&self) -> f64 {
        let mut rates = self.rates;
        rates.sort_unstable_by(f64::total_cmp);
        rates[INTERVALS / 2]
    }

    /// Returns how long the virtual machine was paused since the last reading.
    fn step(&mut self, reading: Reading) -> u64 {
        let (last, rate) = (std::mem::replace(&mut self.last, reading), self.rate());
        self.rates.rotate_right(1);
        self.rates[0] = reading.rate_since(last);
        self.is_erratic |= reading.ticks < last.ticks;
        if self.is_erratic || rate <= 0.0 {
            return 0;
        }
        let seen_us = reading.after_us.saturating_sub(last.before_us) as f64;
        let missed_us = (reading.ticks - last.ticks) as f64 / rate - seen_us;
        match missed_us > PAUSE_US_MIN + seen_us * DRIFT_MAX {
            true => missed_us as u64,
            false => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICKS_PER_MS: i64 = 2_500_000;

    /// Returns the milliseconds of pause found in each interval. An interval is given in milliseconds: of boot time, of
    /// the counter, and of a delay before the counter is read.
    fn pauses(intervals: &[(u64, i64, u64)]) -> Vec<u64> {
        let (mut us, mut ticks) = (0, 1_u64 << 50);
        let mut read = |(boot_ms, counter_ms, delay_ms): (u64, i64, u64)| {
            us += boot_ms * 1000;
            ticks = ticks.wrapping_add_signed(counter_ms * TICKS_PER_MS);
            Reading {
                before_us: us - delay_ms * 1000,
                ticks,
                after_us: us,
            }
        };
        let mut meter = Meter::new(|| read((20, 20, 0)));
        let found = intervals.iter().map(|&interval| meter.step(read(interval)));
        found.map(|us| us.div_ceil(1000)).collect()
    }

    #[test]
    fn each_pause_counts_once() {
        let intervals = [(1000, 13_000, 0), (20, 420, 0), (1000, 1000, 0)];
        assert_eq!(pauses(&intervals), [12_000, 400, 0]);
    }

    #[test]
    fn stops_suspends_and_drift_are_not_pauses() {
        let slewed = [[(1100, 1000, 0); 20], [(90_000, 100_000, 0); 20]].concat();
        for (what, intervals) in [
            ("a stopped process", &[(3_600_000, 3_600_000, 0)][..]),
            (
                "a stop within a reading",
                &[(9000, 9000, 8990), (20, 20, 0)],
            ),
            ("a suspend", &[(60_000, 20, 0), (1000, 1000, 0)]),
            ("unequal processors", &[(20, -9000, 0), (20, 9000, 0)]),
            ("a time daemon", &slewed),
        ] {
            assert_eq!(pauses(intervals).iter().sum::<u64>(), 0, "{what}");
        }
    }
}
