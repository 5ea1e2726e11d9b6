//! Makes the node leave the cluster cleanly before the process exits or calls exec.
//!
//! A thread, the *watcher*, reads the connection to the supervisor (the process `fs-node exec`). If the connection
//! closes, the node leaves and terminates the process. A node sends its I/O counters to the supervisor after it has
//! left, so missing counters tell the supervisor that a node has crashed.

use std::cell::Cell;
use std::ffi::c_int;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, Once, RwLock};
use std::time::Duration;
use std::{fs, iter, thread};

use fs_node_filesystem::{Node, Outcome, Route};

use crate::halting::{self, NODE_THREADS, STOPPED, die_of, in_node};
use crate::process::{Errno, IN_NODE, STARTED, fail, is_forked, locked, may_have_files, say};
use crate::{pins, signals};

const WATCH_EVERY: Duration = Duration::from_millis(100);
/// Once the watcher has seen a deferred signal this many times, it interrupts the program's calls, because they may be
/// deadlocked.
const DEFERRED_LOOKS_MAX: u32 = 10;

/// Completes when the supervisor says that the program may use the volume.
pub(crate) static MAY_START: Once = Once::new();
/// Each of the program's calls holds this lock for reading.
static CALLS: RwLock<()> = RwLock::new(());
/// Held while the node's waits are being interrupted.
static INTERRUPTING: Mutex<()> = Mutex::new(());
static IS_LEAVING: AtomicBool = AtomicBool::new(false);
/// Whether the process keeps running although its node has left.
static GOES_ON: AtomicBool = AtomicBool::new(false);
/// I/Os under the policy, retries, lock cycles, the most cycles in one I/O, fallbacks, bounced and buffered I/Os.
static COUNTS: Mutex<[u64; 7]> = Mutex::new([0; 7]);

thread_local! {
    /// Whether this is the thread that ends the process.
    static IS_ENDING: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn count(outcome: &Outcome) {
    let [
        ios,
        retries,
        cycles,
        cycles_max,
        fallbacks,
        bounced,
        buffered,
    ] = &mut *locked(&COUNTS);
    let route = outcome.route();
    *ios += u64::from(route != Route::Buffered);
    *retries += u64::from(outcome.retries);
    *cycles += u64::from(outcome.lock_cycles);
    *cycles_max = u64::from(outcome.lock_cycles).max(*cycles_max);
    match route {
        Route::Bounced => *bounced += 1,
        Route::Fallback => *fallbacks += 1,
        Route::Buffered => *buffered += 1,
        _ => {}
    }
}

/// Runs a call. If the node is leaving, blocks the thread until the process ends.
pub(crate) fn unless_leaving<T>(call: impl FnOnce() -> Result<T, Errno>) -> Result<T, Errno> {
    let stays = || !IS_LEAVING.load(Ordering::SeqCst);
    let running = CALLS.read();
    let result = stays().then(call);
    drop(running);
    result.filter(|_| stays()).unwrap_or_else(|| {
        static SAID: Once = Once::new();
        await_exit();
        SAID.call_once(|| say("the program cannot use the volume after it has begun to exit, exec or close all files"));
        Err(Errno(libc::EIO))
    })
}

pub(crate) fn start_watcher() -> io::Result<()> {
    // If this file were opened later, it could take a descriptor number that the program has just freed for its own
    // use.
    let status = fs::File::open("/proc/self/status")?;
    let watcher = thread::Builder::new().name("supervisor".into());
    watcher.spawn(move || watch(&status))?;
    for signal in signals::ENDING.into_iter().chain([libc::SIGBUS]) {
        if signals::handler(signal) == libc::SIG_DFL {
            // SAFETY: the handler makes only async-signal-safe calls.
            unsafe { libc::signal(signal, own_handler()) };
        }
    }
    Ok(())
}

fn own_handler() -> libc::sighandler_t {
    on_signal as *const () as _
}

/// Returns whether the process ends if it sends itself this signal.
pub(crate) fn is_fatal(signal: c_int) -> bool {
    // The signal has its default action only if the program has restored that action. Otherwise, a blocked signal is
    // meant for `sigwait`.
    signals::ENDING.contains(&signal)
        && match signals::handler(signal) {
            libc::SIG_DFL => true,
            handler => handler == own_handler() && !signals::is_blocked(signal),
        }
}

/// Wakes the watcher, so that the node leaves before the signal ends the process. It never returns to the program.
extern "C" fn on_signal(signal: c_int) {
    if signal == libc::SIGPIPE && IN_NODE.get() {
        return;
    }
    let can_leave = !is_forked() && !IN_NODE.get() && !STOPPED.is_completed();
    let Some((_, supervisor)) = STARTED.get().filter(|_| can_leave) else {
        die_of(signal);
    };
    halting::doom(signal);
    let _ = supervisor.shutdown(Shutdown::Read);
    halting::halt();
}

fn watch(status: &fs::File) {
    let (node, supervisor) = STARTED.wait();
    let _ = supervisor.set_read_timeout(Some(WATCH_EVERY));
    let mut deferred_looks = 0;
    while !IS_LEAVING.load(Ordering::SeqCst) {
        match (&*supervisor).read(&mut [0]) {
            Ok(1) => MAY_START.call_once(|| {}),
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            // A program that is already ending keeps its own exit status.
            _ if IS_LEAVING.load(Ordering::SeqCst) => return,
            _ => {
                halting::doom(libc::SIGTERM);
                halting::halt_program();
                stop();
                halting::halt();
            }
        }
        deferred_looks = if signals::is_any_deferred() {
            deferred_looks + 1
        } else {
            0
        };
        if deferred_looks == DEFERRED_LOOKS_MAX {
            let _only = locked(&INTERRUPTING);
            if !IS_LEAVING.load(Ordering::SeqCst) {
                node.interrupt(true);
                node.interrupt(false);
            }
            deferred_looks = 0;
        }
        check_status(status);
    }
}

/// Reads the process's status. If only the node's threads are left, exits as the program's last thread would have.
fn check_status(status: &fs::File) {
    static EXITED: Once = Once::new();
    let (mut bytes, ours) = ([0; 8192], locked(&NODE_THREADS));
    let len = status.read_at(&mut bytes, 0).unwrap_or(0);
    let text = String::from_utf8_lossy(&bytes[..len]);
    let field = |name: &str| {
        text.lines()
            .find_map(|it| it.strip_prefix(name)?.split_whitespace().next())
    };
    if field("VmPin:").is_some_and(|kib| kib != "0") {
        pins::warn_of_lasting_pins();
    }
    // The main thread remains as a zombie, and is included in the thread count.
    if field("State:") == Some("Z") && field("Threads:") == Some(&(ours.len() + 1).to_string()) {
        EXITED.call_once(|| {
            thread::spawn(|| {
                IN_NODE.set(false);
                std::process::exit(0)
            });
        });
    }
}

/// Leaves the cluster before the program ends.
pub(crate) extern "C" fn leave() {
    if may_have_files() && !is_forked() {
        IS_ENDING.set(true);
        // The node needs thread-local variables, which an exiting thread has lost.
        let _ = in_node(|| thread::spawn(stop).join());
    }
}

/// Leaves the cluster before a call that the node would not survive. If the call returns, the process continues without
/// a node.
pub(crate) fn leave_before<T>(call: impl FnOnce() -> T) -> T {
    leave();
    let result = call();
    if IS_ENDING.get() {
        GOES_ON.store(true, Ordering::SeqCst);
    }
    result
}

pub(crate) fn goes_on() -> bool {
    GOES_ON.load(Ordering::SeqCst)
}

fn stop() {
    STOPPED.call_once(|| {
        let (node, supervisor) = STARTED.wait();
        let _only = locked(&INTERRUPTING);
        IS_LEAVING.store(true, Ordering::SeqCst);
        node.interrupt(true);
        drop(CALLS.write());
        node.interrupt(false);
        // Other threads may still use the mappings that the node now revokes.
        for signal in [libc::SIGSEGV, libc::SIGBUS] {
            // SAFETY: the handler makes only async-signal-safe calls.
            unsafe { libc::signal(signal, on_fault as *const () as libc::sighandler_t) };
        }
        // Keep the connection on which the node announces its departure off the low descriptor numbers. The node closes
        // that connection only later, when the program may have closed all low descriptors.
        let _spared = spare_descriptors_below(supervisor.as_raw_fd());
        if let Err(error) = node.clone().stop() {
            fail(error);
        }
        let _ = writeln!(&*supervisor, "{:?}", final_counts(node));
    });
}

/// Returns [`COUNTS`], followed by the retries and milliseconds of the longest series of retries without progress, and
/// by the number of buffered I/Os for each reason.
fn final_counts(node: &Node) -> Vec<u64> {
    let live = fs_node_filesystem::internal::retries(node).counts();
    let mut counts = locked(&COUNTS).to_vec();
    // An interrupted I/O has no outcome, but its retries count too.
    counts[1] = counts[1].max(live.retries);
    counts.extend([live.longest.retries, live.longest.length.as_millis() as u64]);
    counts.extend(fs_node_filesystem::internal::buffered_counts(node));
    counts
}

/// Occupies every free descriptor number below `limit`.
fn spare_descriptors_below(limit: RawFd) -> Vec<fs::File> {
    iter::from_fn(|| fs::File::open("/dev/null").ok())
        .take_while(|file| file.as_raw_fd() < limit)
        .collect()
}

extern "C" fn on_fault(signal: c_int) {
    await_exit();
    die_of(signal);
}

/// Blocks a thread of the program while another thread is ending the process. Returns if no thread is doing so.
fn await_exit() {
    while !IS_ENDING.get() && !goes_on() {
        thread::sleep(WATCH_EVERY);
    }
}
