//! The main functions of the child processes of `fs-node demo`: the filesystem nodes and the lock server. A node
//! receives JSON commands (`Order`) from the demo, and runs the I/O workload in a set of threads (`Crew`).
//!
//! A child never outlives the demo: it exits when its standard input closes, and the kernel kills it if its parent
//! dies.

use std::io::{self, BufRead, Read, Write};
use std::net::SocketAddr;
use std::process;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use dlm_locks::internal::HoldRule;
use fs_node::{Node, NodeConfig, NodeError};
use rustix::process::{Signal, set_parent_process_death_signal};

use super::protocol::{Event, NodeProgress, Order};
use crate::laboratory::nodes;
use crate::laboratory::workload::crew::{Crew, CrewError, CrewResult};
use crate::laboratory::workload::expected::ExpectedContents;
use crate::laboratory::workload::progress::{Progress, break_up};

/// The interval at which a node reports its progress.
const PROGRESS_EVERY: Duration = Duration::from_millis(100);
/// Why a node process cannot continue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChildError {
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Crew(#[from] CrewError),
    /// The pipe to or from the demo failed.
    #[error("cannot communicate with the demo: {0}")]
    Pipe(#[from] io::Error),
    /// A malformed command.
    #[error("invalid command: {0}; commands must come from fs-node demo of the same version")]
    Order(#[from] serde_json::Error),
    /// `Start` arrived without a `Prepare`.
    #[error("cannot start a workload that was not prepared")]
    Unprepared,
}

/// The threads of a running workload.
struct Running {
    progress: Arc<Progress>,
    tasks: JoinHandle<Vec<ExpectedContents>>,
    /// The thread that interrupts the tasks' waits for locks, to break a deadlock.
    breaker: Option<JoinHandle<()>>,
}

/// Runs a node that reads commands from standard input. An error leaves the node as if it had crashed.
pub(crate) fn serve_orders(config: NodeConfig, rule: HoldRule) -> Result<(), ChildError> {
    die_with_parent();
    die_with_any_thread();
    let node = nodes::start(config, rule)?;
    emit(&Event::Ready)?;
    let mut staged: Option<Crew> = None;
    let mut running: Option<Running> = None;
    for line in io::stdin().lock().lines() {
        match serde_json::from_str(&line?)? {
            Order::Prepare { policy, plan } => {
                let ledgers = running.take().map_or_else(Vec::new, Running::join);
                node.set_policy(policy);
                let (crew, found) = Crew::prepare(&node, plan, ledgers)?;
                emit(&Event::Prepared { found })?;
                staged = Some(crew);
            }
            Order::Start => {
                let crew = staged.take().ok_or(ChildError::Unprepared)?;
                running = Some(Running::start(crew, node.clone()));
            }
            Order::SkipWriteBacks => fs_node::internal::skip_write_backs(&node),
            Order::Finish => {
                if let Some(running) = &running {
                    running.progress.stop();
                }
            }
            Order::Interrupt => {
                if let Some(running) = &mut running {
                    running.interrupt(&node);
                }
            }
        }
    }
    drop(staged);
    if let Some(mut running) = running {
        running.interrupt(&node);
        running.join();
    }
    Ok(node.stop()?)
}

impl Running {
    fn start(crew: Crew, node: Node) -> Self {
        let progress = crew.progress();
        let tasks = thread::spawn(move || {
            let result = crew.run(None, PROGRESS_EVERY, |ops| {
                let counts = fs_node::internal::retries(&node).counts();
                let progress = NodeProgress {
                    ops,
                    retries: counts.retries,
                    retries_in_a_row: counts.longest.retries,
                };
                // If the demo has exited, standard input is closed too, which ends this process.
                let _ = emit(&Event::Progress(progress));
            });
            let CrewResult { tally, ledgers, .. } = result.unwrap_or_else(|error| {
                eprintln!("{error}");
                process::exit(1)
            });
            let kept = ledgers.clone();
            let _ = emit(&Event::Result { tally, ledgers });
            kept
        });
        Self {
            progress,
            tasks,
            breaker: None,
        }
    }

    /// Stops the tasks, interrupting their waits.
    fn interrupt(&mut self, node: &Node) {
        let progress = &self.progress;
        self.breaker.get_or_insert_with(|| break_up(node, progress));
    }

    fn join(self) -> Vec<ExpectedContents> {
        if let Some(breaker) = self.breaker {
            breaker
                .join()
                .expect("the interrupting thread does not panic");
        }
        self.tasks
            .join()
            .expect("a failure of this thread ends the process")
    }
}

fn emit(event: &Event) -> io::Result<()> {
    let mut line = serde_json::to_string(event)?;
    line.push('\n');
    let mut out = io::stdout().lock();
    out.write_all(line.as_bytes())?;
    out.flush()
}

/// Runs a lock server until standard input closes. Prints its address as the first line.
pub(crate) fn serve_locks(listen: SocketAddr, allows_faults: bool) -> anyhow::Result<()> {
    die_with_parent();
    thread::spawn(|| {
        // Treat a read error like EOF. An in-memory server needs no clean shutdown.
        let _ = io::stdin().lock().read_to_end(&mut Vec::new());
        process::exit(0);
    });
    run_alone(listen, allows_faults, |address| {
        let mut out = io::stdout().lock();
        let said = writeln!(out, "{address}").and_then(|()| out.flush());
        if said.is_err() {
            process::exit(0);
        }
    })?;
    Ok(())
}

/// Runs the lock server that is linked into this program.
#[cfg(feature = "demo")]
fn run_alone(
    listen: SocketAddr,
    allows_faults: bool,
    ready: impl FnOnce(SocketAddr),
) -> anyhow::Result<()> {
    let mut settings = dlm_server::embedded::Settings::alone(listen);
    settings.faults = allows_faults;
    Ok(dlm_server::embedded::run(&settings, ready)?)
}

/// Runs the program `dlm-server`, which dies with this process.
#[cfg(not(feature = "demo"))]
fn run_alone(
    listen: SocketAddr,
    allows_faults: bool,
    ready: impl FnOnce(SocketAddr),
) -> anyhow::Result<()> {
    use std::os::unix::process::CommandExt;

    use rustix::process::{getpid, getppid};

    let mut command = super::server_program::command(&std::env::current_exe()?, listen);
    if allows_faults {
        command.arg("--allow-faults");
    }
    let parent = getpid();
    let tie = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // The kernel sends no signal if the parent died before the death signal was set.
        if getppid() == Some(parent) {
            Ok(())
        } else {
            Err(io::ErrorKind::BrokenPipe.into())
        }
    };
    // SAFETY: the closure makes two system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(tie) };
    super::server_program::run(command, ready)
}

/// Ends this process if one of its threads panics, so that the demo reports the panic instead of waiting for a result.
fn die_with_any_thread() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        process::exit(1);
    }));
}

/// Asks the kernel to kill this process when its parent dies. If the parent is already dead, standard input is closed,
/// which also ends the child.
fn die_with_parent() {
    if set_parent_process_death_signal(Some(Signal::KILL)).is_err() {
        tracing::warn!("cannot make this process exit with its parent");
    }
}
