//! Nodes are killed at any moment while all of them work as a mail spool and a build do, and come back.
//!
//! After each death a survivor replays the journal before anybody gets the dead node's locks, everything is there that
//! was made durable, and no reader has seen anything old (`tests::spool`). When all nodes have left, `fsck.gfs2` finds
//! nothing. `GLOCKWORK_SEED` has it all done again in the same way, as far as threads let it; `GLOCKWORK_LONG` makes it
//! a hundred deaths.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use glockwork_testing::effort::is_long;
use glockwork_testing::gfs2_utils::mkfs;
use glockwork_testing::needs::has_gfs2_utils;
use glockwork_testing::seeds;
use rustix::process::Signal;
use tests::cluster::has_userfaultfd;
use tests::process::{Process, Servers, within};
use tests::sim::Random;
use tests::spool::{Board, Ledger, NODES, Said};
use tests::volume;
use tokio::process::Command;
use tokio::time::sleep;

/// The volume, in MiB. It is never full.
const MIB: u64 = 512;
/// How long anything may take that is waited for: a node comes back when its predecessor's lease has run out.
const PATIENCE: Duration = Duration::from_secs(50);

/// A node's process, and how far it was listened to.
struct Child {
    process: Process,
    heard: usize,
    replays: u64,
    is_ready: bool,
    is_lost: bool,
    is_leaving: bool,
    has_ended: bool,
}

/// Everything.
struct Stage {
    servers: Servers,
    board: Board,
    ledger: Ledger,
    children: Vec<Child>,
    random: Random,
    life: u64,
    /// Whether all nodes are to leave as soon as they have come.
    leaving: bool,
}

impl Stage {
    async fn new(seed: u64) -> Self {
        // The lease is what each death costs.
        let servers = Servers::new(1, &["--session-lease-ms=3000"]).await;
        // As many journals as nodes: who comes back gets his predecessor's.
        let options = format!("-p lock_dlm -t test:spool -J 8 -j {NODES}");
        mkfs(&servers.dir().join("volume"), MIB, &options);
        Self {
            board: Board::open(&servers.dir().join("board")).expect("a board"),
            servers,
            ledger: Ledger::default(),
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
        let mut run = Command::new(env!("CARGO_BIN_EXE_spool"));
        run.args(["--node", &node.to_string()])
            .args(["--endpoints", &self.servers.endpoint(1)])
            .args(["--life", &self.life.to_string()])
            .args(["--seed", &self.random.draw().to_string()])
            .args(arguments)
            .arg("--volume")
            .arg(self.volume())
            .arg("--board")
            .arg(self.servers.dir().join("board"));
        // A log of its own: what its predecessor said is over.
        let log = self.servers.dir().join(format!("spool{}.log", self.life));
        let process = Process::start(&format!("node{node}"), &mut run, &log);
        Child {
            process: process.expect("a node starts"),
            heard: 0,
            replays: 0,
            is_ready: false,
            is_lost: false,
            is_leaving: false,
            has_ended: false,
        }
    }

    /// Hears what all nodes have said.
    fn hear(&mut self) {
        for child in &mut self.children {
            let text = child.process.said();
            let new = &text[child.heard..];
            // The last line may be half written.
            let whole = new.rfind('\n').map_or(0, |end| end + 1);
            child.heard += whole;
            for said in new[..whole].lines().filter_map(|line| line.parse().ok()) {
                if let Err(wrong) = self.ledger.hear(&said) {
                    panic!("{wrong}\n{}", child.process.last_words());
                }
                match said {
                    Said::Mounted { dirty } => assert_eq!(
                        dirty,
                        0,
                        "nobody had replayed the journal of {}'s predecessor",
                        child.process.name()
                    ),
                    Said::Replays(count) => child.replays = count,
                    Said::Ready => child.is_ready = true,
                    Said::Ended => child.has_ended = true,
                    Said::Lost(why) => {
                        println!("{} is dead by itself: {why}", child.process.name());
                        child.is_lost = true;
                    }
                    Said::Wrong(what) => panic!("{what}\n{}", child.process.last_words()),
                    _ => {}
                }
            }
        }
    }

    async fn until(&mut self, what: &str, is_so: impl Fn(&[Child]) -> bool) {
        let since = Instant::now();
        loop {
            self.hear();
            if is_so(&self.children) {
                return;
            }
            self.tend();
            if since.elapsed() > PATIENCE {
                for child in &self.children {
                    eprintln!("{}", child.process.last_words());
                }
                panic!("{what}: not within {PATIENCE:?}");
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// A machine with too much else to do may keep a node from renewing its lease: that is a death as any other. And who
    /// comes while all leave, leaves.
    fn tend(&mut self) {
        for node in 0..self.children.len() {
            if self.children[node].is_lost {
                self.children[node] = self.spawn(node, &[]);
            }
            let child = &mut self.children[node];
            if self.leaving && child.is_ready && !child.is_leaving {
                child.process.signal(Signal::TERM);
                child.is_leaving = true;
            }
        }
    }

    /// Has all nodes come.
    async fn mount(&mut self) {
        for node in 0..NODES {
            let child = self.spawn(node, &[]);
            self.children.push(child);
        }
        self.until("all nodes mount", |all| all.iter().all(|one| one.is_ready))
            .await;
    }

    async fn restart(&mut self, victim: usize) {
        self.board.turn(victim, false);
        self.children[victim].process.kill().await;
        self.hear();
        self.children[victim] = self.spawn(victim, &[]);
    }

    /// Kills one of them, and has it come back.
    async fn kill_one(&mut self) {
        sleep(Duration::from_millis(self.random.between(100, 1000))).await;
        let victim = self.random.below(NODES as u64) as usize;
        self.hear();
        let before = replays_but(&self.children, victim);
        self.restart(victim).await;
        if self.random.below(4) == 0 {
            // While it waits for its predecessor's journal, or just has it.
            sleep(Duration::from_millis(self.random.between(0, 5000))).await;
            self.hear();
            self.restart(victim).await;
        }
        self.until("the node comes back", |all| all[victim].is_ready)
            .await;
        // Said before anybody could get its locks, and heard a moment later at most.
        self.until("a survivor has replayed its journal", |all| {
            replays_but(all, victim) > before
        })
        .await;
        println!(
            "node{victim} was killed and came back; {} files are durable",
            self.ledger.files()
        );
    }

    /// Kills all, and has them come back: nobody is there to replay for them but themselves.
    async fn kill_all(&mut self) {
        sleep(Duration::from_millis(self.random.between(500, 3000))).await;
        for node in 0..NODES {
            self.board.turn(node, false);
            self.children[node].process.kill().await;
        }
        self.hear();
        self.children.clear();
        self.mount().await;
    }

    /// Has all nodes leave, and the volume judged.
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
        // Every block that anybody got or lost was counted, by nodes that died as by the others.
        volume::check_quotas(&self.volume());
        // Once more, with nobody at work: what the survivors promised is looked at, too.
        let child = self.spawn(0, &["--look"]);
        self.children.push(child);
        self.until("all files are looked at", |all| all[0].has_ended)
            .await;
        self.children.clear();
    }
}

fn replays_but(children: &[Child], victim: usize) -> u64 {
    let others = children.iter().enumerate();
    let others = others.filter(|&(number, _)| number != victim);
    others.map(|(_, child)| child.replays).sum()
}

#[tokio::test]
async fn nodes_are_killed_and_nothing_is_lost_that_was_promised() {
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

/// That of the environment, or any; printed.
fn seed() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    seeds::one_or(now.expect("a clock").subsec_nanos().into())
}
