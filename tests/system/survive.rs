//! Kills and restarts filesystem nodes at random moments, while all of them run a workload like a mail spool and a
//! build.
//!
//! After each death, a survivor must replay the journal before any node gets the dead node's locks. All durable data
//! must survive, and no reader may see stale data (`tests::spool`). After all nodes have left, `fsck.gfs2` must find no
//! error. `GLOCKWORK_SEED` repeats a run, as far as thread scheduling allows; `GLOCKWORK_LONG` runs a hundred deaths.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use glockwork_testing::effort::is_long;
use glockwork_testing::gfs2_utils::mkfs;
use glockwork_testing::needs::has_gfs2_utils;
use glockwork_testing::seeds;
use glockwork_testing::servers::Leases;
use rustix::process::Signal;
use tests::cluster::has_userfaultfd;
use tests::process::{Process, Servers, within};
use tests::sim::Random;
use tests::spool::{Board, ExpectedState, NODES, Report};
use tests::volume;
use tokio::process::Command;
use tokio::time::sleep;

/// The volume's size. The workload never fills it.
const MIB: u64 = 512;
/// The timeout for each wait. A restarted node can mount only after its predecessor's lease has expired.
const PATIENCE: Duration = Duration::from_secs(50);

/// A node's process, and its state according to the output read so far.
struct Child {
    process: Process,
    bytes_read: usize,
    replays: u64,
    is_ready: bool,
    is_lost: bool,
    is_leaving: bool,
    has_ended: bool,
}

/// The lock server, the nodes, and the record of what they have reported.
struct Stage {
    servers: Servers,
    /// A file that the nodes share, with the data versions that readers must see and which nodes are alive.
    board: Board,
    /// The state of each file that its node has reported as durable.
    expected: ExpectedState,
    children: Vec<Child>,
    random: Random,
    /// The number of processes started so far.
    life: u64,
    /// Whether the test stops each node as soon as it is ready.
    leaving: bool,
}

impl Stage {
    async fn new(seed: u64) -> Self {
        // Use a short lease, because each death takes one.
        let servers = Servers::with(Leases::Of(3000), 1, &[]).await;
        // One journal per node, so that a restarted node gets its predecessor's.
        let options = format!("-p lock_dlm -t test:spool -J 8 -j {NODES}");
        mkfs(&servers.dir().join("volume"), MIB, &options);
        Self {
            board: Board::open(&servers.dir().join("board")).expect("a board"),
            servers,
            expected: ExpectedState::default(),
            children: Vec::new(),
            random: Random::new(seed),
            life: 0,
            leaving: false,
        }
    }

    fn volume(&self) -> PathBuf {
        self.servers.dir().join("volume")
    }

    fn spawn(&mut self, node: usize, arguments: &[&str]) -> Child {
        self.life += 1;
        let mut run = Command::new(glockwork_testing::programs::program("spool"));
        run.args(["--node", &node.to_string()])
            .args(["--endpoints", &self.servers.endpoint(1)])
            .args(["--life", &self.life.to_string()])
            .args(["--seed", &self.random.draw().to_string()])
            .args(arguments)
            .arg("--volume")
            .arg(self.volume())
            .arg("--board")
            .arg(self.servers.dir().join("board"));
        // Use a new log, so that the predecessor's output is not read again.
        let log = self.servers.dir().join(format!("spool{}.log", self.life));
        let process = Process::start(&format!("node{node}"), &mut run, &log);
        Child {
            process: process.expect("a node starts"),
            bytes_read: 0,
            replays: 0,
            is_ready: false,
            is_lost: false,
            is_leaving: false,
            has_ended: false,
        }
    }

    /// Processes the new output of all nodes.
    fn read_reports(&mut self) {
        for child in &mut self.children {
            let text = child.process.log();
            let new = &text[child.bytes_read..];
            // The last line may be half written.
            let whole = new.rfind('\n').map_or(0, |end| end + 1);
            child.bytes_read += whole;
            for report in new[..whole].lines().filter_map(|line| line.parse().ok()) {
                if let Err(wrong) = self.expected.record(&report) {
                    panic!("{wrong}\n{}", child.process.log_tail());
                }
                match report {
                    Report::Mounted { dirty } => assert_eq!(
                        dirty,
                        0,
                        "no node had replayed the journal of {}'s predecessor",
                        child.process.name()
                    ),
                    Report::Replays(count) => child.replays = count,
                    Report::Ready => child.is_ready = true,
                    Report::Ended => child.has_ended = true,
                    Report::Lost(why) => {
                        println!("{} lost its session: {why}", child.process.name());
                        child.is_lost = true;
                    }
                    Report::Failed(what) => panic!("{what}\n{}", child.process.log_tail()),
                    _ => {}
                }
            }
        }
    }

    async fn until(&mut self, what: &str, condition: impl Fn(&[Child]) -> bool) {
        let since = Instant::now();
        loop {
            self.read_reports();
            if condition(&self.children) {
                return;
            }
            self.supervise();
            if since.elapsed() > PATIENCE {
                for child in &mut self.children {
                    eprintln!(
                        "{}\nstatus: {:?}",
                        child.process.log_tail(),
                        child.process.ended()
                    );
                }
                if let Some(graph) = self
                    .servers
                    .dlm(&self.servers.endpoints(), &["graph"])
                    .await
                {
                    eprintln!("{}", String::from_utf8_lossy(&graph.stdout));
                }
                panic!("{what}: not within {PATIENCE:?}");
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Restarts nodes that have lost their lease, which can happen on a busy machine and counts as a death. While
    /// `leaving`, tells each ready node to leave.
    fn supervise(&mut self) {
        for node in 0..self.children.len() {
            // The kernel kills a node whose write outlasts its lease, so that one reports nothing.
            let status = self.children[node].process.ended();
            if self.children[node].is_lost
                || status.is_some_and(|it| it.signal() == Some(Signal::KILL.as_raw()))
            {
                self.board.set_alive(node, false);
                self.read_reports();
                self.children[node] = self.spawn(node, &[]);
            }
            let child = &mut self.children[node];
            if self.leaving && child.is_ready && !child.is_leaving {
                child.process.signal(Signal::TERM);
                child.is_leaving = true;
            }
        }
    }

    /// Starts all nodes, and waits until they are ready.
    async fn mount(&mut self) {
        for node in 0..NODES {
            let child = self.spawn(node, &[]);
            self.children.push(child);
        }
        self.until("all nodes mount", |all| all.iter().all(|one| one.is_ready))
            .await;
    }

    async fn restart(&mut self, victim: usize) {
        self.board.set_alive(victim, false);
        self.children[victim].process.kill().await;
        self.read_reports();
        self.children[victim] = self.spawn(victim, &[]);
    }

    /// Kills a random node, and restarts it.
    async fn kill_one(&mut self) {
        sleep(Duration::from_millis(self.random.between(100, 1000))).await;
        let victim = self.random.below(NODES as u64) as usize;
        self.read_reports();
        let before = replays_except(&self.children, victim);
        self.restart(victim).await;
        if self.random.below(4) == 0 {
            // Kill it again while it waits for its predecessor's journal, or has just taken it.
            sleep(Duration::from_millis(self.random.between(0, 5000))).await;
            self.read_reports();
            self.restart(victim).await;
        }
        self.until("the node comes back", |all| all[victim].is_ready)
            .await;
        // The survivor reports the replay before the locks are released, but the test may read that a moment later.
        self.until("a survivor has replayed its journal", |all| {
            replays_except(all, victim) > before
        })
        .await;
        println!(
            "node{victim} was killed and came back; {} files are durable",
            self.expected.files()
        );
    }

    /// Kills and restarts all nodes. There is no survivor, so they must replay the journals themselves.
    async fn kill_all(&mut self) {
        sleep(Duration::from_millis(self.random.between(500, 3000))).await;
        for node in 0..NODES {
            self.board.set_alive(node, false);
            self.children[node].process.kill().await;
        }
        self.read_reports();
        self.children.clear();
        self.mount().await;
    }

    /// Stops all nodes, and checks the volume.
    async fn unmount(&mut self) {
        self.leaving = true;
        self.until("all nodes leave", |all| {
            all.iter().all(|child| child.has_ended)
        })
        .await;
        for mut child in self.children.drain(..) {
            assert!(child.process.wait().await.success());
        }
        self.leaving = false;
        volume::check(&self.volume());
        // The quotas must account for every allocated and freed block, including those of the killed nodes.
        volume::check_quotas(&self.volume());
        // Mount once more without a workload, to verify the files that the survivors reported as durable too.
        let child = self.spawn(0, &["--look"]);
        self.children.push(child);
        self.until("a node examines all files", |all| all[0].has_ended)
            .await;
        self.children.clear();
    }
}

fn replays_except(children: &[Child], victim: usize) -> u64 {
    let others = children.iter().enumerate();
    let others = others.filter(|&(number, _)| number != victim);
    others.map(|(_, child)| child.replays).sum()
}

#[tokio::test]
async fn killing_nodes_loses_no_durable_data() {
    if !has_userfaultfd() || !has_gfs2_utils() {
        return;
    }
    let (rounds, deaths) = if is_long() { (100, 1) } else { (2, 5) };
    let seed = seed();
    within(PATIENCE * rounds * (deaths + 2), "deaths", async {
        let mut stage = Stage::new(seed).await;
        for _ in 0..rounds {
            stage.mount().await;
            for _ in 0..deaths {
                stage.kill_one().await;
            }
            stage.unmount().await;
        }
    })
    .await;
}

#[tokio::test]
async fn all_nodes_die_at_once_and_replay_for_each_other() {
    if !has_userfaultfd() || !has_gfs2_utils() {
        return;
    }
    let seed = seed();
    within(PATIENCE * 4, "the death of all", async {
        let mut stage = Stage::new(seed).await;
        stage.mount().await;
        stage.kill_all().await;
        stage.unmount().await;
    })
    .await;
}

/// Returns the seed from the environment, or else from the clock, and prints it.
fn seed() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    seeds::one_or(now.expect("a clock").subsec_nanos().into())
}
