//! Defers the program's signal handlers with signal masks. As with a system call, a handler runs only after the node
//! has finished the thread's call. The handler can then safely use the volume or end the process.

use std::ffi::c_int;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{mem, ptr};

/// The signals that end a process without a core dump, and that programs commonly get.
pub(crate) const ENDING: [c_int; 7] = [
    libc::SIGINT,
    libc::SIGTERM,
    libc::SIGHUP,
    libc::SIGPIPE,
    libc::SIGALRM,
    libc::SIGUSR1,
    libc::SIGUSR2,
];

/// The signals that a thread causes itself, and those of job control.
const IMMEDIATE: [c_int; 6] = [
    libc::SIGSEGV,
    libc::SIGBUS,
    libc::SIGPIPE,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
];

/// The signals that a thread had not blocked itself when they were deferred. Signal 1 has the lowest bit.
static DEFERRED: AtomicU64 = AtomicU64::new(0);

/// Blocks all other signals, and returns the former mask.
pub(crate) fn block_except(spared: &[c_int]) -> libc::sigset_t {
    // SAFETY: zeros are a valid set, and both sets are local.
    unsafe {
        let (mut blocked, mut before) = mem::zeroed();
        libc::sigfillset(&raw mut blocked);
        for &signal in spared {
            libc::sigdelset(&raw mut blocked, signal);
        }
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const blocked, &raw mut before);
        before
    }
}

pub(crate) fn deferred<T>(work: impl FnOnce() -> T) -> T {
    let before = block_except(&IMMEDIATE);
    DEFERRED.fetch_or(!bits(&before), Ordering::Relaxed);
    let result = work();
    // SAFETY: the set is local.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, ptr::null_mut()) };
    result
}

/// Returns whether a signal for the process may be waiting for the end of a call. The caller blocks all signals.
pub(crate) fn is_any_deferred() -> bool {
    // SAFETY: zeros are a valid set, and it is local.
    let pending = unsafe {
        let mut pending = mem::zeroed();
        libc::sigpending(&raw mut pending);
        pending
    };
    bits(&pending) & DEFERRED.load(Ordering::Relaxed) != 0
}

pub(crate) fn is_blocked(signal: c_int) -> bool {
    bits(&mask()) >> (signal - 1) & 1 != 0
}

pub(crate) fn handler(signal: c_int) -> libc::sighandler_t {
    // SAFETY: zeros are a valid action, and it is local.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(signal, ptr::null(), &raw mut action);
        action.sa_sigaction
    }
}

fn mask() -> libc::sigset_t {
    // SAFETY: zeros are a valid set, and it is local.
    unsafe {
        let mut mask = mem::zeroed();
        libc::pthread_sigmask(libc::SIG_BLOCK, ptr::null(), &raw mut mask);
        mask
    }
}

const fn bits(set: &libc::sigset_t) -> u64 {
    // SAFETY: libc's set begins with the kernel's, which is one word.
    unsafe { mem::transmute_copy(set) }
}
