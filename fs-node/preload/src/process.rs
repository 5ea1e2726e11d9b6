//! The process's node. It starts at the program's first use of the volume, and leaves the cluster at its exit.
//!
//! The node has a connection to `fs-node exec`, the *supervisor*. If the supervisor closes that, the node leaves and
//! ends the process. A node that has left sends its counts, so the supervisor also knows of one that has crashed.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::{OsString, c_int};
use std::fmt::Display;
use std::io::{self, Write};
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Mutex, MutexGuard, Once, OnceLock, PoisonError, RwLock};
use std::{env, fs, mem, process, ptr, thread};

use dlm_locks::internal::HoldRule;
use dlm_locks::{Servers, Tls};
use fs_node::{CACHE_PAGES_DEFAULT, IoError, Node, NodeConfig, OnWithdraw, Outcome, Route, Task};
use tracing_subscriber::EnvFilter;

/// The node opens the volume above this many descriptors, because programs pick low numbers for `dup2`.
const DESCRIPTORS_SPARED: usize = 64;

/// The number of the process that loaded the library, and the supervisor's variables.
static LOADED: OnceLock<(u32, BTreeMap<String, OsString>)> = OnceLock::new();
static STARTED: OnceLock<(Node, UnixStream)> = OnceLock::new();
/// Each of the program's calls holds this for reading.
static CALLS: RwLock<()> = RwLock::new(());
static IS_LEAVING: AtomicBool = AtomicBool::new(false);
static STOPPED: Once = Once::new();
static SIGNAL: AtomicI32 = AtomicI32::new(libc::SIGTERM);
/// I/Os under the policy, retries, lock cycles, the most cycles in one I/O, fallbacks, bounced and buffered I/Os.
static COUNTS: Mutex<[u64; 7]> = Mutex::new([0; 7]);

thread_local! {
    /// Whether the thread runs the node's code, whose own calls go straight to libc.
    pub(crate) static IN_NODE: Cell<bool> = const { Cell::new(false) };
    static TASK: OnceCell<Task> = const { OnceCell::new() };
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

#[used]
#[unsafe(link_section = ".init_array")]
static ON_LOAD: extern "C" fn() = load;

extern "C" fn load() {
    let ours = |(name, value): (OsString, OsString)| {
        Some((
            name.to_str()?.strip_prefix("GLOCKWORK_EXEC_")?.to_owned(),
            value,
        ))
    };
    LOADED.get_or_init(|| (process::id(), env::vars_os().filter_map(ours).collect()));
    // SAFETY: `leave` has the type of a handler, and a preloaded library is never unloaded.
    unsafe { libc::atexit(leave) };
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

/// Runs the node's code on a thread of the program, which cannot be cancelled meanwhile. A panic ends the process.
pub(crate) fn in_node<T>(work: impl FnOnce() -> T) -> T {
    const PTHREAD_CANCEL_DISABLE: c_int = 1;
    let (before, mut cancels) = (IN_NODE.replace(true), 0);
    pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &mut cancels);
    let result = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| process::abort());
    IN_NODE.set(before);
    pthread_setcancelstate(cancels, &mut 0);
    result
}

/// Serves one of the program's calls, with its thread's task.
pub(crate) fn serve<T>(call: impl FnOnce(&Node, &Task) -> Result<T, Errno>) -> Result<T, Errno> {
    in_node(|| {
        if is_forked() {
            say("a forked child cannot use the volume; use threads, such as fio's --thread");
            return Err(Errno(libc::ENOTSUP));
        }
        let (node, _) = STARTED.get_or_init(|| start().unwrap_or_else(|error| fail(error)));
        let running = CALLS.read();
        let (mut call, mut result) = (Some(call), None);
        if !IS_LEAVING.load(Ordering::SeqCst) {
            let mut run = |task: &Task| call.take().map(|call| call(node, task));
            // A thread's variables are gone while its exit handlers run.
            let ran = TASK.try_with(|task| run(task.get_or_init(|| new_task(node))));
            result = ran.unwrap_or_else(|_| run(&new_task(node)));
        }
        drop(running);
        result
            .filter(|_| !IS_LEAVING.load(Ordering::SeqCst))
            .unwrap_or_else(|| await_exit(0))
    })
}

fn new_task(node: &Node) -> Task {
    // The file begins with "1234 (fio)".
    let stat = fs::read_to_string("/proc/thread-self/stat").unwrap_or_default();
    let head = stat
        .rsplit_once(')')
        .and_then(|(head, _)| head.split_once(" ("));
    let (thread, program) = head.unwrap_or_default();
    node.task(&format!("{program}[{thread}]"))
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

fn start() -> Result<(Node, UnixStream), Box<dyn Error>> {
    let text = |name: &str| setting(name).and_then(Path::to_str);
    let needed = |name: &str| text(name).ok_or("start the program with fs-node exec");
    let _spared = [(); DESCRIPTORS_SPARED].map(|()| fs::File::open("/dev/null"));
    let supervisor = UnixStream::connect_addr(&SocketAddr::from_abstract_name(needed("SOCKET")?)?);
    let supervisor =
        supervisor.map_err(|_| "the command has ended; let it wait for its children")?;
    let log = tracing_subscriber::fmt().with_env_filter(EnvFilter::new(needed("LOG")?));
    log.with_writer(io::stderr)
        .with_ansi(false)
        .log_internal_errors(false)
        .init();
    let mut servers = Servers::parse(needed("ENDPOINTS")?)?;
    if let Some(authority) = setting("TLS_CA") {
        servers = servers.with_tls(Tls::read(
            authority,
            setting("TLS_CERT").zip(setting("TLS_KEY")),
        )?);
    }
    let hold_us = text("HOLD_US").map(str::parse).transpose()?;
    let rule: HoldRule = needed("HOLD_RULE")?.parse()?;
    let node = Node::start(NodeConfig {
        name: needed("NAME")?.into(),
        volume: setting("VOLUME").ok_or("no volume is set")?.into(),
        servers,
        lockspace: text("LOCKSPACE").map(Into::into),
        fenced: needed("FENCED")?.parse()?,
        policy: needed("POLICY")?.parse()?,
        hold: rule.time(hold_us),
        cache_pages_max: CACHE_PAGES_DEFAULT,
        quotas: needed("QUOTA")?.parse()?,
        allow_faults: false,
        on_withdraw: OnWithdraw::new(|why| fail(why)),
    })?;
    fs_node::internal::set_hold_rule(&node, rule);
    // If the supervisor is gone, the watcher finds that out.
    let _ = writeln!(&supervisor, "joined");
    thread::Builder::new()
        .name("supervisor".into())
        .spawn(watch)?;
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
        // SAFETY: zeros are a valid action, and the handler makes only calls that are safe in one.
        unsafe {
            let mut action: libc::sigaction = mem::zeroed();
            libc::sigaction(signal, ptr::null(), &raw mut action);
            if action.sa_sigaction == libc::SIG_DFL {
                libc::signal(signal, on_signal as *const () as libc::sighandler_t);
            }
        }
    }
    Ok((node, supervisor))
}

/// Wakes the watcher, so that the node leaves before the signal ends the process.
extern "C" fn on_signal(signal: c_int) {
    SIGNAL.store(signal, Ordering::SeqCst);
    match STARTED
        .get()
        .filter(|_| !is_forked() && !STOPPED.is_completed())
    {
        Some((_, supervisor)) => drop(supervisor.shutdown(Shutdown::Read)),
        None => exit(128 + signal),
    }
}

fn watch() {
    let _ = io::copy(&mut &STARTED.wait().1, &mut io::sink());
    // A program that is already ending keeps its own exit status.
    if !IS_LEAVING.load(Ordering::SeqCst) {
        stop();
        exit(128 + SIGNAL.load(Ordering::SeqCst));
    }
}

/// Leaves the cluster before the program ends. A signal handler that has interrupted a call cannot, and so crashes.
pub(crate) extern "C" fn leave() {
    if may_have_files() && !is_forked() {
        // The node needs thread-local variables, which an exiting thread has lost.
        let _ = in_node(|| thread::spawn(stop).join());
        // If the thread goes on, as after a failed exec, the kernel fails its calls.
        IN_NODE.set(true);
    }
}

fn stop() {
    STOPPED.call_once(|| {
        let (node, supervisor) = STARTED.wait();
        IS_LEAVING.store(true, Ordering::SeqCst);
        node.interrupt(true);
        drop(CALLS.write());
        node.interrupt(false);
        // Other threads may still use the mappings that the node now revokes.
        for signal in [libc::SIGSEGV, libc::SIGBUS] {
            // SAFETY: the handler only sleeps.
            unsafe { libc::signal(signal, await_exit as *const () as libc::sighandler_t) };
        }
        if let Err(error) = node.clone().stop() {
            fail(error);
        }
        let _ = writeln!(&*supervisor, "{:?}", *locked(&COUNTS));
    });
}

/// Holds a thread of the program while another ends the process.
extern "C" fn await_exit(_signal: c_int) -> ! {
    loop {
        // SAFETY: the call has no arguments.
        unsafe { libc::pause() };
    }
}

fn say(text: impl Display) {
    let _ = io::stderr().write_all(format!("fs-node: {text}\n").as_bytes());
}

fn fail(why: impl Display) -> ! {
    say(why);
    exit(1)
}

pub(crate) fn exit(status: c_int) -> ! {
    // SAFETY: the call takes no memory.
    unsafe { libc::syscall(libc::SYS_exit_group, status) };
    process::abort()
}
