//! Stalls programs and FUSE daemons at random during the coherence tests, to expose code that relies on timing.

use std::thread::{self, sleep};
use std::time::Duration;
use std::{fs, hint};

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use rustix::process::{Pid, Signal, kill_process};

use super::calls::{schedule, stop_thread};

const BUSY_LOOPS: usize = 4;
/// How many stalls go on at once. A daemon has many threads, and few of them matter at any moment.
const STALLERS: u64 = 4;

/// Starves the processes while `goes_on` returns true. The caller must not wait for them meanwhile: `wait` would report
/// a stopped thread, and the ID of a reaped process could be reused.
pub(super) fn starve(seed: u64, processes: &[u32], goes_on: &(impl Fn() -> bool + Sync)) {
    thread::scope(|scope| {
        for _ in 0..BUSY_LOOPS {
            scope.spawn(|| {
                while goes_on() {
                    hint::spin_loop();
                }
            });
        }
        for staller in 0..STALLERS {
            let mut random = SmallRng::seed_from_u64(seed ^ (staller << 56));
            scope.spawn(move || {
                while goes_on() {
                    stall(*processes.choose(&mut random).expect("one"), &mut random);
                    sleep(Duration::from_millis(random.random_range(0..40)));
                }
            });
        }
    });
}

fn stall(process: u32, random: &mut SmallRng) {
    // Even the longest stall is far shorter than the lease of a lock session.
    let time_ms_max = match random.random_range(0..100) {
        0 => 2500,
        1..15 => 300,
        15..50 => 60,
        _ => 10,
    };
    let time = Duration::from_millis(random.random_range(1..=time_ms_max));
    let (all, share) = (threads(process), random.random_range(0.1..0.7));
    let some: Vec<i32> = all
        .into_iter()
        .filter(|_| random.random_bool(share))
        .collect();
    // These calls may fail if the thread has ended, or if another staller has stopped it.
    match random.random_range(0..5) {
        0 => {
            let process = Pid::from_raw(process.cast_signed()).expect("a process");
            kill_process(process, Signal::STOP).expect("a child");
            sleep(time);
            kill_process(process, Signal::CONT).expect("a child");
        }
        1 | 2 => {
            let tracer = thread::spawn(move || {
                some.iter().for_each(|&thread| _ = stop_thread(thread));
                sleep(time);
            });
            tracer.join().expect("no panic");
        }
        // Only a low priority delays a thread inside the kernel, for example between the daemon's answer and its use.
        _ => {
            some.iter()
                .for_each(|&thread| _ = schedule(thread, libc::SCHED_IDLE));
            sleep(2 * time);
            // New threads inherit the policy.
            for thread in threads(process) {
                let _ = schedule(thread, libc::SCHED_OTHER);
            }
        }
    }
}

fn threads(process: u32) -> Vec<i32> {
    let tasks = fs::read_dir(format!("/proc/{process}/task")).expect("a child");
    let number = |task: fs::DirEntry| task.file_name().to_str()?.parse().ok();
    tasks.flatten().filter_map(number).collect()
}
