//! The process's settings and its node, and the flag that distinguishes the node's libc calls from the program's.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::{OsString, c_int};
use std::fmt::Display;
use std::io;
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::{env, process};

use fs_node_filesystem::{IoError, Node};

/// The id of the process that loaded the library, and the environment variables set by `fs-node exec`, the
/// *supervisor*.
static LOADED: OnceLock<(u32, BTreeMap<String, OsString>)> = OnceLock::new();
/// The node, and its connection to the supervisor.
pub(crate) static STARTED: OnceLock<(Node, UnixStream)> = OnceLock::new();

thread_local! {
    /// Whether the thread runs the node's code, whose own calls go straight to libc.
    pub(crate) static IN_NODE: Cell<bool> = const { Cell::new(false) };
}

pub(crate) struct Errno(pub(crate) c_int);

impl From<IoError> for Errno {
    fn from(error: IoError) -> Self {
        Self(error.errno())
    }
}

impl From<io::Error> for Errno {
    fn from(error: io::Error) -> Self {
        Self(error.raw_os_error().unwrap_or(libc::EIO))
    }
}

pub(crate) fn require(condition: bool, errno: c_int) -> Result<(), Errno> {
    condition.then_some(()).ok_or(Errno(errno))
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn read_settings() {
    let ours = |(name, value): (OsString, OsString)| {
        Some((
            name.to_str()?.strip_prefix("GLOCKWORK_EXEC_")?.to_owned(),
            value,
        ))
    };
    LOADED.get_or_init(|| (process::id(), env::vars_os().filter_map(ours).collect()));
}

pub(crate) fn setting(name: &str) -> Option<&'static Path> {
    LOADED.get()?.1.get(name).map(Path::new)
}

/// Returns whether this is a forked child, which has none of the node's threads.
pub(crate) fn is_forked() -> bool {
    LOADED.get().is_none_or(|(id, _)| *id != process::id())
}

/// Returns whether the program itself is calling, and may have a file or a mapping of the volume.
pub(crate) fn may_have_files() -> bool {
    STARTED.get().is_some() && !IN_NODE.get()
}

unsafe extern "C-unwind" {
    safe fn pthread_setcancelstate(state: c_int, before: &mut c_int) -> c_int;
}

/// Runs the node's code on a thread of the program, which cannot be cancelled meanwhile. A panic ends the process. The
/// program's signal handlers can interrupt it, so use it only for work that nothing else can end.
pub(crate) fn in_node_with_signals<T>(work: impl FnOnce() -> T) -> T {
    const PTHREAD_CANCEL_DISABLE: c_int = 1;
    let (before, mut cancels) = (IN_NODE.replace(true), 0);
    pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &mut cancels);
    let result = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| process::abort());
    IN_NODE.set(before);
    pthread_setcancelstate(cancels, &mut 0);
    result
}

pub(crate) fn say(text: impl Display) {
    let line = format!("fs-node: {text}\n");
    // SAFETY: the kernel only reads the line. The call takes no lock, because a forked child could inherit a lock that
    // is held.
    unsafe {
        libc::syscall(
            libc::SYS_write,
            libc::STDERR_FILENO,
            line.as_ptr(),
            line.len(),
        )
    };
}

pub(crate) fn fail(why: impl Display) -> ! {
    say(why);
    exit(1)
}

pub(crate) fn exit(status: c_int) -> ! {
    // SAFETY: the call takes no memory.
    unsafe { libc::syscall(libc::SYS_exit_group, status) };
    process::abort()
}
