//! A filesystem node that runs the workload [`tests::spool`]. Tests kill it, and check that the volume has all that it
//! printed as durable. Its *clerk* threads write files like a mail spool, its *build* makes and removes directories,
//! and its *reader* checks all nodes' files for stale data. Data has a *generation*, which grows with every write.

mod clerk;
mod context;
mod reader;

use std::io::{IsTerminal, stderr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use clap::Parser;
use dlm_locks::{HoldTime, Servers};
use fs_node::{CACHE_PAGES_DEFAULT, Node, NodeConfig, OnWithdraw, Policy, QuotaMode};
use tests::spool::{CLERKS, Report, Slot};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use context::{Context, emit};

/// The interval at which the node checks its lease, and how many journals it has replayed.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// A node with clerks and readers, which ends on SIGTERM.
#[derive(Debug, Parser)]
#[command(name = "spool", max_term_width = 100)]
struct Cli {
    /// Which node this is, counted from 0.
    #[arg(long)]
    node: usize,

    /// The volume.
    #[arg(long)]
    volume: PathBuf,

    /// Where the lock servers are.
    #[arg(long)]
    endpoints: String,

    /// The shared file that lists the state that every reader must see.
    #[arg(long)]
    board: PathBuf,

    /// The base of this process's generations. Must exceed that of every earlier process.
    #[arg(long)]
    life: u64,

    /// The seed for the choice of operations.
    #[arg(long)]
    seed: u64,

    /// Only examine the files of all nodes once, and exit.
    #[arg(long)]
    look: bool,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    tracing_subscriber::fmt()
        .with_ansi(stderr().is_terminal())
        .with_writer(stderr)
        .with_env_filter(EnvFilter::from_default_env())
        .init();
    let config = NodeConfig {
        name: format!("node{}", cli.node),
        volume: cli.volume.clone(),
        servers: Servers::parse(&cli.endpoints).expect("addresses"),
        lockspace: None,
        fenced: false,
        policy: Policy::Ordered,
        hold: HoldTime::default(),
        cache_pages_max: CACHE_PAGES_DEFAULT,
        quotas: QuotaMode::Account,
        allow_faults: false,
        on_withdraw: OnWithdraw::new(context::withdrawn),
    };
    let node = match Node::start(config) {
        Ok(node) => node,
        Err(error) => {
            emit(&Report::Failed(format!("the node cannot start: {error}")));
            return ExitCode::FAILURE;
        }
    };
    let dirty = node.counters().journals_found_dirty;
    emit(&Report::Mounted { dirty });
    let context = Context::new(&node, &cli.board, cli.node, cli.life);
    match cli.look {
        true => {
            let task = node.task("looks");
            for slot in Slot::all() {
                context.find(&task, slot);
            }
        }
        false => work(&context, &cli),
    }
    drop(context);
    if let Err(error) = node.stop() {
        emit(&Report::Failed(format!("the node cannot stop: {error}")));
        return ExitCode::FAILURE;
    }
    emit(&Report::Ended);
    ExitCode::SUCCESS
}

/// Runs the clerks, the reader and the build until SIGTERM.
fn work(context: &Context<'_>, cli: &Cli) {
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let mut ended = {
        let _entered = runtime.enter();
        signal(SignalKind::terminate()).expect("signals")
    };
    let stop = AtomicBool::new(false);
    let seed = |part: usize| cli.seed.wrapping_add(part as u64 * 0x1_0001);
    let clerks: Vec<_> = (0..CLERKS)
        .map(|number| clerk::Clerk::new(context, number, seed(number)))
        .collect();
    context.board.set_alive(cli.node, true);
    emit(&Report::Ready);
    thread::scope(|scope| {
        for clerk in clerks {
            scope.spawn(|| clerk.work(&stop));
        }
        scope.spawn(|| reader::read(context, seed(CLERKS), &stop));
        scope.spawn(|| clerk::build(context, seed(CLERKS + 1), &stop));
        runtime.block_on(async {
            let mut replays = 0;
            while tokio::time::timeout(POLL_EVERY, ended.recv())
                .await
                .is_err()
            {
                let now = context.node.counters().replays;
                if now != replays {
                    replays = now;
                    emit(&Report::Replays(now));
                }
                if let Err(lost) = context.node.lease() {
                    context.lost(&lost.to_string());
                }
            }
        });
        stop.store(true, Ordering::Relaxed);
    });
}
