//! `fs-node exec`: runs a program with the `LD_PRELOAD` library from `fs-node/preload/`, which makes the program a
//! node.
//!
//! The settings are passed in environment variables. Each process that becomes a node connects to this process. It
//! sends one line when it has joined the cluster, and another line with its I/O counters when it has left. Closing the
//! connection tells a node to leave, even if it is deadlocked. With `--await-start`, a node that has joined serves its
//! program only after it has received a byte on the connection.

use std::ffi::{OsStr, OsString};
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{PathBuf, absolute};
use std::process::ExitCode;
use std::time::Duration;
use std::{env, fs};

use anyhow::{anyhow, bail, ensure};
use fs_node::internal::{RetrySeries, WhyBuffered};
use fs_node::node::Fence;
use fs_node_laboratory::program::EXIT_INTERRUPTED;
use glockwork_common::signals::{INTERRUPTS, Signals};
use glockwork_common::terminal::Stderr;
use glockwork_volume::{Access, Device};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::cli::ExecArgs;

const LIBRARY: &str = "libglockwork_preload.so";
/// How long a program may take to end by itself after a signal.
const GRACE: Duration = Duration::from_secs(2);
/// How long a node may take to leave. If the lock servers are unreachable, leaving takes one lease plus 10 s.
const LEAVE_MAX: Duration = Duration::from_secs(30);
/// The line for which `dlm workload` waits.
const JOINED: &str = "fs-node: ready to start";
const REPORT_BYTES_MAX: u64 = 256;

/// How a process that has used the volume ended.
enum Ending {
    /// The process could not join, and has printed the reason.
    NotJoined,
    Crashed,
    /// The node has left, and has sent these counters: I/Os under the policy, retries, lock cycles, the most cycles in
    /// one I/O, fallbacks, bounced I/Os and buffered I/Os, then the retries and milliseconds of its longest series of
    /// retries without progress, and then the buffered I/Os for each of [`WhyBuffered::ALL`].
    Left(Vec<u64>),
}

/// Runs the program, and returns its exit status. `log` is the nodes' log filter.
pub(crate) async fn exec(args: &ExecArgs, log: &str) -> anyhow::Result<ExitCode> {
    let directory = args.directory.display();
    let exists = || args.directory.symlink_metadata().is_ok();
    ensure!(
        !exists(),
        "{directory} exists, so some calls would access its files instead of the volume; give a --directory that \
         does not exist"
    );
    Device::open(&args.volume, Access::Read)?;
    // Page protection cannot replace userfaultfd here, because the program's system calls would not fault.
    fs_node::userfaultfd_available()?;
    let socket = format!("glockwork-exec-{:016x}", dlm_locks::internal::draw()?.seed);
    let listener = UnixListener::bind(format!("\0{socket}"))?;
    let interrupts = Signals::listen_even_if_ignored(&INTERRUPTS)?;
    let gate = args.await_start.then(start_signal).transpose()?;
    let mut child = start(args, &socket, log)?;
    let (leave, leaving) = watch::channel(());
    let mut nodes = JoinSet::new();
    let accept = async {
        while let Ok((node, _)) = listener.accept().await {
            nodes.spawn(follow(node, gate.clone(), leaving.clone()));
        }
    };
    let code = tokio::select! {
        biased;
        () = accept => bail!("cannot accept connections from the program's nodes; raise the limit on open files"),
        code = wait(&mut child, interrupts) => code?,
    };
    drop((listener, leave));
    let endings = timeout(LEAVE_MAX, nodes.join_all()).await;
    report(
        args,
        &endings.unwrap_or_else(|_| vec![Ending::Crashed]),
        code,
    )?;
    ensure!(
        !exists(),
        "the program has created {directory} on this host instead of on the volume; remove it"
    );
    Ok(code.into())
}

/// Returns a flag that SIGCONT sets. That signal can go to a whole process group without harm.
fn start_signal() -> std::io::Result<watch::Receiver<bool>> {
    let mut signals = Signals::listen_even_if_ignored(&[Signal::CONT])?;
    let (set, flag) = watch::channel(false);
    tokio::spawn(async move { set.send(signals.next().await == Signal::CONT) });
    Ok(flag)
}

async fn wait(child: &mut Child, mut interrupts: Signals) -> anyhow::Result<u8> {
    tokio::select! {
        biased;
        _ = interrupts.next() => {}
        status = child.wait() => {
            let status = status?;
            return Ok(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)) as u8);
        }
    }
    if let Some(program) = child.id().and_then(|id| Pid::from_raw(id as i32)) {
        kill_process(program, Signal::TERM)?;
    }
    let _ = timeout(GRACE, child.wait()).await;
    Ok(EXIT_INTERRUPTED)
}

async fn follow(
    mut node: UnixStream,
    gate: Option<watch::Receiver<bool>>,
    mut leaving: watch::Receiver<()>,
) -> Ending {
    if !node
        .peer_cred()
        .is_ok_and(|peer| peer.uid() == geteuid().as_raw())
    {
        return Ending::NotJoined;
    }
    let (from, mut to) = node.split();
    let mut lines = BufReader::new(from.take(REPORT_BYTES_MAX)).lines();
    let read = async {
        lines.next_line().await.ok()??;
        if gate.as_ref().is_some_and(|it| !*it.borrow()) {
            Stderr::line(format_args!("{JOINED}"));
        }
        let counts = lines.next_line().await.ok().flatten().unwrap_or_default();
        Some(serde_json::from_str(&counts).map_or(Ending::Crashed, Ending::Left))
    };
    let dismiss = async {
        let admit = async {
            if let Some(mut gate) = gate.clone()
                && gate.wait_for(|&it| it).await.is_ok()
            {
                let _ = to.write_all(b"\n").await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = admit => {}
            _ = leaving.changed() => {}
        }
        let _ = to.shutdown().await;
        std::future::pending().await
    };
    let ending = tokio::select! {
        ending = read => ending,
        never = dismiss => never,
    };
    ending.unwrap_or(Ending::NotJoined)
}

/// Prints the nodes' counters, in lines that `dlm workload` reads. Fails if a node has crashed and the exit code `code`
/// does not show that.
fn report(args: &ExecArgs, endings: &[Ending], code: u8) -> anyhow::Result<()> {
    let column = |at: usize| {
        endings.iter().filter_map(move |ending| match ending {
            Ending::Left(counts) => counts.get(at).copied(),
            Ending::NotJoined | Ending::Crashed => None,
        })
    };
    if let Some(most) = column(3).max() {
        let [ios, retries, cycles, fallbacks]: [u64; 4] = [0, 1, 2, 4].map(|at| column(at).sum());
        let [bounced, buffered]: [u64; 2] = [5, 6].map(|at| column(at).sum());
        for (at, why) in (9..).zip(WhyBuffered::ALL) {
            if column(at).any(|count| count > 0) {
                Stderr::line(format_args!("fs-node: {}", why.advice()));
            }
        }
        for (retries, ms) in column(7).zip(column(8)) {
            let length = Duration::from_millis(ms);
            let series = RetrySeries { retries, length };
            if series.is_livelock() {
                Stderr::line(format_args!("fs-node: livelock: {series}"));
            }
        }
        if ios + buffered > 0 {
            let direct = ios.saturating_sub(bounced + fallbacks);
            Stderr::line(format_args!(
                "fs-node: routes: {direct} direct, {bounced} bounced, {fallbacks} fallback, {buffered} buffered"
            ));
        }
        Stderr::line(format_args!(
            "fs-node: {}: {ios} direct I/Os, {retries} retries, {cycles} lock cycles (at most {most} in one), \
             {fallbacks} fallbacks",
            args.policy
        ));
    }
    if endings.is_empty() {
        Stderr::line(format_args!(
            "fs-node: the program has not used the volume, which is at {}",
            args.directory.display()
        ));
    }
    if endings.iter().any(|it| matches!(it, Ending::Crashed)) {
        let text =
            "a node exited without leaving the cluster, so changes that it had not synced are lost";
        ensure!(code != 0, text);
        Stderr::line(format_args!("fs-node: {text}"));
    }
    Ok(())
}

fn start(args: &ExecArgs, socket: &str, log: &str) -> anyhow::Result<Child> {
    let (program, tls) = (&args.command[0], &args.tls);
    let shown = program.display();
    ensure!(
        is_static(program) != Some(true),
        "{shown} is linked statically, so it cannot load the preload library; link it dynamically"
    );
    let mut command = Command::new(program);
    command
        .args(&args.command[1..])
        .env("LD_PRELOAD", libraries()?)
        .kill_on_drop(true);
    let mut set = |name: &str, value: Option<OsString>| {
        let name = format!("GLOCKWORK_EXEC_{name}");
        command
            .env_remove(&name)
            .envs(value.map(|value| (name, value)));
    };
    for (name, path) in [
        ("VOLUME", Some(&args.volume)),
        ("DIRECTORY", Some(&args.directory)),
        ("TLS_CA", tls.tls_ca.as_ref()),
        ("TLS_CERT", tls.tls_cert.as_ref()),
        ("TLS_KEY", tls.tls_key.as_ref()),
    ] {
        set(name, path.map(absolute).transpose()?.map(Into::into));
    }
    for (name, text) in [
        ("SOCKET", Some(socket.to_owned())),
        ("LOG", Some(log.to_owned())),
        (
            "NAME",
            Some(
                args.name
                    .clone()
                    .unwrap_or_else(fs_node::store::process_name),
            ),
        ),
        (
            "ENDPOINTS",
            Some(dlm_locks::internal::with_cluster_id(
                &args.servers.endpoints,
            )),
        ),
        ("POLICY", Some(args.policy.to_string())),
        ("FENCED", Some(args.fence.is_forced().to_string())),
        (
            "TRUSTS_LEASE",
            (args.fence.choice() == Fence::Lease).then(String::new),
        ),
        ("QUOTA", Some(args.quota.to_string())),
        ("LOCKSPACE", args.lockspace.clone()),
        ("AWAIT_START", args.await_start.then(String::new)),
        ("HOLD_RULE", Some(args.rule.hold_rule.name().into())),
        ("HOLD_US", args.hold_ms.map(|ms| (ms * 1000).to_string())),
    ] {
        set(name, text.map(Into::into));
    }
    command
        .spawn()
        .map_err(|error| anyhow!("cannot run {shown}: {error}"))
}

/// Returns the value for `LD_PRELOAD`.
fn libraries() -> anyhow::Result<OsString> {
    let beside = env::current_exe()?.with_file_name(LIBRARY);
    let path = absolute(env::var_os("GLOCKWORK_PRELOAD").map_or(beside, PathBuf::from))?;
    let shown = path.display().to_string();
    ensure!(
        path.is_file(),
        "there is no {shown}; run cargo build --workspace --lib, or name the library in GLOCKWORK_PRELOAD"
    );
    ensure!(
        !shown.contains([' ', ':']),
        "{shown} has a space or a colon, and cannot be preloaded; name a copy in GLOCKWORK_PRELOAD"
    );
    let mut all = env::var_os("LD_PRELOAD").unwrap_or_default();
    all.extend([" ".as_ref(), path.as_os_str()]);
    Ok(all)
}

/// Returns whether a 64-bit ELF program lacks an interpreter, or `None` for any other file. See elf(5).
fn is_static(program: &OsStr) -> Option<bool> {
    let file = fs::File::open(which::which(program).ok()?).ok()?;
    let field = |at: u64, bytes: usize| {
        let mut value = [0; 8];
        file.read_exact_at(&mut value[..bytes], at).ok()?;
        Some(u64::from_le_bytes(value))
    };
    field(0, 5).filter(|magic| magic.to_le_bytes().starts_with(b"\x7fELF\x02"))?;
    let (table, size, count) = (field(32, 8)?, field(54, 2)?, field(56, 2)?);
    Some(
        (0..count)
            .all(|at| field(table.saturating_add(at * size), 4) != Some(libc::PT_INTERP.into())),
    )
}
