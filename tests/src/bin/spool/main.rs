//! A node with clerks who do what a mail spool and a build do, and readers who look at what the clerks of all nodes did.
//! It is made to be killed: what it says on standard output has to be true of the volume afterwards.

mod clerk;
mod desk;
mod reader;

use std::io::{IsTerminal, stderr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use clap::Parser;
use dlm_client::{HoldTime, Servers};
use fs_node::{CACHE_PAGES_DEFAULT, Node, NodeConfig, OnWithdraw, Policy, QuotaMode};
use tests::spool::{CLERKS, Said, Slot};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use desk::{Desk, say};

/// How often it looks whether it has replayed a journal.
const LOOK: Duration = Duration::from_millis(20);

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

    /// The file in which every process reads what it must see.
    #[arg(long)]
    board: PathBuf,

    /// Greater than that of every process before it: generations begin there.
    #[arg(long)]
    life: u64,

    /// What is done when.
    #[arg(long)]
    seed: u64,

    /// Instead: look at the files of all nodes once, and end.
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
        on_withdraw: OnWithdraw::new(desk::withdrawn),
    };
    let node = match Node::start(config) {
        Ok(node) => node,
        Err(error) => {
            say(&Said::Wrong(format!("it does not start: {error}")));
            return ExitCode::FAILURE;
        }
    };
    let dirty = node.counters().journals_found_dirty;
    say(&Said::Mounted { dirty });
    let desk = Desk::new(&node, &cli.board, cli.node, cli.life);
    match cli.look {
        true => {
            let task = node.task("looks");
            for slot in Slot::all() {
                desk.find(&task, slot);
            }
        }
        false => work(&desk, &cli),
    }
    drop(desk);
    if let Err(error) = node.stop() {
        say(&Said::Wrong(format!("it does not stop: {error}")));
        return ExitCode::FAILURE;
    }
    say(&Said::Ended);
    ExitCode::SUCCESS
}

/// Has everybody work until the process is told to end.
fn work(desk: &Desk<'_>, cli: &Cli) {
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let mut ended = {
        let _entered = runtime.enter();
        signal(SignalKind::terminate()).expect("signals")
    };
    let stop = AtomicBool::new(false);
    let seed = |part: usize| cli.seed.wrapping_add(part as u64 * 0x1_0001);
    let clerks: Vec<_> = (0..CLERKS)
        .map(|number| clerk::Clerk::new(desk, number, seed(number)))
        .collect();
    desk.board.turn(cli.node, true);
    say(&Said::Ready);
    thread::scope(|scope| {
        for clerk in clerks {
            scope.spawn(|| clerk.work(&stop));
        }
        scope.spawn(|| reader::read(desk, seed(CLERKS), &stop));
        scope.spawn(|| clerk::build(desk, seed(CLERKS + 1), &stop));
        runtime.block_on(async {
            let mut replays = 0;
            while tokio::time::timeout(LOOK, ended.recv()).await.is_err() {
                let now = desk.node.counters().replays;
                if now != replays {
                    replays = now;
                    say(&Said::Replays(now));
                }
                if let Err(lost) = desk.node.lease() {
                    desk.lost(&lost.to_string());
                }
            }
        });
        stop.store(true, Ordering::Relaxed);
    });
}
