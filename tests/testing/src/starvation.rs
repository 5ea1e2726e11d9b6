//! Tells with each failure how long the machine has kept a thread of the test from running.

use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{panic, thread};

const SLEEP: Duration = Duration::from_millis(50);

static LONGEST_MS: AtomicU64 = AtomicU64::new(0);

/// Starts a thread that measures how late it wakes, unless that runs already.
pub fn watch() {
    static STARTED: Once = Once::new();
    if thread::panicking() {
        return;
    }
    STARTED.call_once(|| {
        thread::spawn(|| {
            let mut last = Instant::now();
            loop {
                thread::sleep(SLEEP);
                let late = std::mem::replace(&mut last, Instant::now())
                    .elapsed()
                    .saturating_sub(SLEEP);
                LONGEST_MS.fetch_max(late.as_millis() as u64, Ordering::Relaxed);
            }
        });
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |failure| {
            report(failure);
            eprintln!(
                "the longest scheduling delay so far was {} ms",
                LONGEST_MS.load(Ordering::Relaxed)
            );
        }));
    });
}
