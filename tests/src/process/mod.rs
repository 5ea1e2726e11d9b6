//! Clusters of real processes on this machine, for tests that kill, stop and restart them.
//!
//! [`Servers`] starts `dlm-server`s in a temporary directory, each on a loopback address that no other cluster uses.
//! Each process has its own process group. Dropping a handle kills the processes that it started, and no others. If a
//! test fails, the servers' logs are shown. Every wait has a timeout.
//!
//! [`Witness`] is a file to which lock holders write, and which is checked afterwards. [`Contender`] is a client
//! process that takes locks and writes to the witness. [`Stage`] combines all of these.

mod child;
mod contend;
mod contender;
mod masters;
mod nodes;
mod pulse;
mod servers;
mod stage;
mod witness;

pub use child::Process;
pub use contend::{ContendOptions, LOCKSPACE, contend, kept_name};
pub use contender::{Contender, Contending, Reports};
pub use glockwork_testing::wait::PATIENCE;
pub use glockwork_testing::wait::eventually as until;
pub use masters::{Masters, master_of, not_served, slots_of};
pub use nodes::Nodes;
pub use pulse::{Pulse, PulseFile, now_us};
pub use servers::{Servers, ServersOptions};
pub use stage::{Stage, StageOptions, TestResult};
pub use witness::Witness;

use std::process::{Output, Stdio};
use std::time::Duration;

use glockwork_testing::output::text;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// Runs a test's body with a timeout. The body is dropped in either case, which kills its processes.
pub async fn within<T>(limit: Duration, what: &str, body: impl Future<Output = T>) -> T {
    let done = timeout(limit, body).await;
    done.unwrap_or_else(|_| panic!("{what}: not done within {limit:?}"))
}

/// Runs a command to its end, with a timeout.
pub async fn output(command: &mut Command) -> Output {
    let what = format!("{:?} ends", command.as_std());
    let running = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let ended = within(5 * PATIENCE, &what, running).await;
    ended.expect("the program starts")
}

/// Runs a command that must succeed, and returns what it has printed.
pub async fn run(command: &mut Command) -> String {
    let output = output(command).await;
    let (status, said) = (output.status, text(&output));
    assert!(status.success(), "{:?}: {status}\n{said}", command.as_std());
    said
}

/// Works like [`within`], but runs only one body at a time. Several clusters under load could overload the machine and
/// make sessions expire.
pub async fn run_alone<T>(limit: Duration, what: &str, body: impl Future<Output = T>) -> T {
    static TURN: Mutex<()> = Mutex::const_new(());
    let _turn = TURN.lock().await;
    within(limit, what, body).await
}
