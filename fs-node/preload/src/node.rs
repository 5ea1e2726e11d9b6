//! Starts the node at the program's first use of the volume, and runs the program's calls on it.

use std::cell::OnceCell;
use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;

use dlm_locks::internal::HoldRule;
use dlm_locks::{Servers, Tls};
use fs_node_filesystem::node::{Cancel, Fence};
use fs_node_filesystem::{CACHE_PAGES_DEFAULT, Node, NodeConfig, OnWithdraw, Task};
use tracing_subscriber::EnvFilter;

use crate::halting::in_node;
use crate::process::{Errno, STARTED, fail, in_node_with_signals, is_forked, require, setting};
use crate::{ending, pins};

/// The node's descriptors for the volume get numbers above this value, because programs pick low numbers for `dup2`.
const DESCRIPTORS_SPARED: usize = 64;

thread_local! {
    static TASK: OnceCell<Task> = const { OnceCell::new() };
}

/// Serves one of the program's calls, with its thread's task. Repeats it if it was interrupted for a signal handler.
pub(crate) fn serve<T>(call: impl Fn(&Node, &Task) -> Result<T, Errno>) -> Result<T, Errno> {
    require(!is_forked(), libc::ENOTSUP)?;
    let started = || STARTED.get_or_init(|| start().unwrap_or_else(|error| fail(error)));
    let (node, _) = STARTED
        .get()
        .unwrap_or_else(|| in_node_with_signals(started));
    if setting("AWAIT_START").is_some() {
        ending::MAY_START.wait();
    }
    let run = || {
        // Thread-local variables are no longer available while a thread's exit handlers run.
        let ran = TASK.try_with(|task| call(node, task.get_or_init(|| new_task(node))));
        ran.unwrap_or_else(|_| call(node, &new_task(node)))
    };
    loop {
        match in_node(|| ending::unless_leaving(run)) {
            Err(Errno(libc::EINTR)) => {}
            result => return result,
        }
    }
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

fn start() -> Result<(Node, UnixStream), Box<dyn Error>> {
    let text = |name: &str| setting(name).and_then(Path::to_str);
    let needed = |name: &str| text(name).ok_or("start the program with fs-node exec");
    let _spared = [(); DESCRIPTORS_SPARED].map(|()| fs::File::open("/dev/null"));
    let supervisor = UnixStream::connect_addr(&SocketAddr::from_abstract_name(needed("SOCKET")?)?);
    let supervisor = supervisor.map_err(
        |_| "fs-node exec has already exited; make the program wait for its child processes",
    )?;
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
    let volume = setting("VOLUME").ok_or("no volume is set")?;
    pins::spare(volume)?;
    let fence = match setting("TRUSTS_LEASE") {
        Some(_) => Fence::Lease,
        None => Fence::IfNeeded,
    };
    let config = NodeConfig {
        name: needed("NAME")?.into(),
        volume: volume.into(),
        servers,
        lockspace: text("LOCKSPACE").map(Into::into),
        fenced: needed("FENCED")?.parse()?,
        policy: needed("POLICY")?.parse()?,
        hold: rule.time(hold_us),
        cache_pages_max: CACHE_PAGES_DEFAULT,
        quotas: needed("QUOTA")?.parse()?,
        allow_faults: false,
        on_withdraw: OnWithdraw::new(|why| fail(why)),
    };
    let node = Node::start_with_fence(config, fence, &Cancel::default())?;
    fs_node_filesystem::internal::set_hold_rule(&node, rule);
    // If the supervisor has exited, the watcher thread detects that.
    let _ = writeln!(&supervisor, "joined");
    ending::start_watcher()?;
    Ok((node, supervisor))
}
