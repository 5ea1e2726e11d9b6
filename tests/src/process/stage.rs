//! [`Stage`], the fixture for fault tests: lock servers, and client processes (*contenders*) that compete for locks.
//!
//! Holders log their actions to a shared *witness* file, which is checked for conflicting holders at the end. Each
//! client also holds *kept* locks throughout, to show whether a fault loses locks. Lock names hash to *slots*, and each
//! slot has one server as its master. Every wait panics after [`PATIENCE`].

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use dlm_core::LockspaceId;
use dlm_core::link::SlotMap;
use dlm_locks::{Client, LockError, Mode};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::contend::{LOCKSPACE, kept_name};
use super::masters::{Masters, master_of, not_served, slots_of};
use super::{Contender, Contending, PATIENCE, Pulse, Servers, ServersOptions, Witness};
use crate::cluster::connect;

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How many locks are tried at once.
const TRIES_AT_ONCE: usize = 4096;

#[derive(Clone, Debug)]
pub struct StageOptions {
    pub servers: ServersOptions,
    /// How many clients there are, each a process with a session.
    pub contenders: usize,
    /// The number of contended locks that each server masters.
    pub locks_per_server: usize,
    /// How long a client holds a contended lock each time.
    pub hold_ms: u64,
    /// How many additional locks each client holds throughout.
    pub keep: usize,
}

impl Default for StageOptions {
    fn default() -> Self {
        Self {
            servers: ServersOptions::new(3, &["--allow-faults"]),
            contenders: 3,
            locks_per_server: 2,
            hold_ms: 5,
            keep: 50,
        }
    }
}

/// A cluster under load.
#[derive(Debug)]
pub struct Stage {
    pub servers: Servers,
    pub contenders: Vec<Contender>,
    /// The log of the holders' actions.
    pub witness: Witness,
    lockspace: LockspaceId,
    locks: Vec<String>,
    keep: usize,
}

/// The result of the checks at the end of a stage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TestResult {
    /// How many grants the witness saw.
    pub grants: usize,
    /// The first violation in the witness file.
    pub violation: Option<String>,
    /// Clients whose first session lived to the end.
    pub lived: usize,
    /// Clients that lost a session, with the reason of the first loss.
    pub lost: BTreeMap<String, String>,
    /// Kept locks of live sessions that another client could take, or that were reported lost.
    pub locks_lost: usize,
}

impl TestResult {
    /// Returns whether no session and no lock was lost, and no two clients held conflicting locks.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.lost.is_empty() && self.locks_lost == 0 && self.violation.is_none()
    }
}

impl Stage {
    /// Starts servers and clients, and waits until every contended lock has been granted.
    pub async fn start(options: StageOptions) -> Self {
        let servers = Servers::start(options.servers).await;
        let witness = Witness::new(servers.dir().join("witness"));
        let mut stage = Self {
            servers,
            contenders: Vec::new(),
            witness,
            lockspace: LockspaceId(0),
            locks: Vec::new(),
            keep: options.keep,
        };
        stage.until_all_served().await;
        stage.choose_locks(options.locks_per_server).await;
        let with = Contending {
            locks: stage.locks.clone(),
            hold_ms: options.hold_ms,
            tasks: 1,
            keep: options.keep,
            witnessed: true,
        };
        for number in 1..=options.contenders {
            let (servers, witness) = (&stage.servers, &stage.witness);
            let contender = Contender::start(servers, witness, &format!("c{number}"), &with);
            stage.contenders.push(contender);
        }
        for contender in &mut stage.contenders {
            contender
                .until("that it has its locks", |said| !said.keeps.is_empty())
                .await;
        }
        stage.until_all_granted("at first").await;
        stage
    }

    /// Picks `per_server` lock names that each server masters.
    async fn choose_locks(&mut self, per_server: usize) {
        let client = self.client("chooser").await;
        let lockspace = client.lockspace(LOCKSPACE).await.expect("the lockspace");
        self.lockspace = lockspace.id();
        let map = self.map().await;
        let mut chosen: BTreeMap<usize, usize> = BTreeMap::new();
        for number in 0..10_000 {
            let name = format!("hot{number}");
            let server = master_of(&map, self.lockspace, &name).expect("a master");
            let count = chosen.entry(server).or_default();
            if *count < per_server {
                *count += 1;
                self.locks.push(name);
            }
        }
        // The lockspace ends with this session. Reopened under the same name, it keeps its resources' slots.
        client.close().await;
    }

    /// Opens a session for the test itself.
    pub async fn client(&self, name: &str) -> Client {
        connect(&self.servers.endpoints(), name).await
    }

    /// Returns the newest slot map that any server has.
    ///
    /// # Panics
    /// If no server answers.
    pub async fn map(&self) -> SlotMap {
        self.try_map().await.expect("a server that answers")
    }

    /// Returns the newest slot map, or `None` if no server answers.
    pub async fn try_map(&self) -> Option<SlotMap> {
        let mut newest: Option<SlotMap> = None;
        for server in self.servers.numbers() {
            let Some(mut asked) = Masters::at(&self.servers.endpoint(server)).await else {
                continue;
            };
            if let Some(map) = asked.map().await
                && newest.as_ref().is_none_or(|known| known.index < map.index)
            {
                newest = Some(map);
            }
        }
        newest
    }

    /// Returns the contended locks.
    #[must_use]
    pub fn locks(&self) -> &[String] {
        &self.locks
    }

    /// Returns the contended locks that a server masters.
    #[must_use]
    pub fn locks_of(&self, map: &SlotMap, server: usize) -> Vec<String> {
        let locks = self.locks.iter();
        let its = locks.filter(|lock| master_of(map, self.lockspace, lock) == Some(server));
        its.cloned().collect()
    }

    /// Returns a lock's master, if it has one.
    #[must_use]
    pub fn master_of(&self, map: &SlotMap, lock: &str) -> Option<usize> {
        master_of(map, self.lockspace, lock)
    }

    /// Waits for a leader and returns its number.
    pub async fn leader(&mut self) -> usize {
        let before = Instant::now();
        loop {
            for server in self.servers.numbers() {
                if self.servers.process(server).ended().is_none()
                    && let Some(status) = self.servers.status(server).await
                    && let Some(leader) = status["leader"].as_u64().filter(|leader| *leader != 0)
                {
                    return usize::try_from(leader).expect("a server's number");
                }
            }
            assert!(before.elapsed() < PATIENCE, "nobody leads");
        }
    }

    /// Returns a follower's number.
    pub async fn follower(&mut self) -> usize {
        let leader = self.leader().await;
        let mut others = self.servers.numbers().filter(|other| *other != leader);
        others.next().expect("several servers")
    }

    /// Returns the leader's number if `leads`, and otherwise a follower's.
    pub async fn server(&mut self, leads: bool) -> usize {
        match leads {
            true => self.leader().await,
            false => self.follower().await,
        }
    }

    /// Waits until every slot is served.
    pub async fn until_all_served(&self) {
        self.until_map("that all slots are served", |map| not_served(map) == 0)
            .await;
    }

    /// Waits until every slot is served, and every server has an even share.
    pub async fn until_balanced(&self) {
        let servers = self.servers.numbers().count();
        let least = dlm_core::slot::SLOTS as usize / servers;
        let is_even = |map: &SlotMap| {
            let mut shares = (1..=servers).map(|server| slots_of(map, server));
            not_served(map) == 0 && shares.all(|share| share >= least)
        };
        self.until_map("that every server has its part of the slots", is_even)
            .await;
    }

    /// Waits until every slot is served by a server other than `server`.
    pub async fn until_drained(&self, server: usize) {
        let is_gone = |map: &SlotMap| not_served(map) == 0 && slots_of(map, server) == 0;
        self.until_map("that it masters nothing any more", is_gone)
            .await;
    }

    async fn until_map(&self, what: &str, is_so: impl Fn(&SlotMap) -> bool) {
        let before = Instant::now();
        loop {
            let map = self.try_map().await;
            if map.as_ref().is_some_and(&is_so) {
                return;
            }
            let unserved = map.as_ref().map(not_served);
            assert!(
                before.elapsed() < PATIENCE,
                "{what}: not seen within {PATIENCE:?} ({unserved:?} slots are not served); logs are in {}",
                self.servers.dir().display()
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every contended lock was granted once more.
    pub async fn until_all_granted(&self, when: &str) {
        let from = self.witness.text().len();
        let before = Instant::now();
        loop {
            let text = self.witness.text();
            let granted = |lock: &String| {
                let of_lock = |line: &&str| {
                    let mut words = line.split(' ');
                    words.next() == Some("grant") && words.nth(2) == Some(lock.as_str())
                };
                text[from..].lines().any(|line| of_lock(&line))
            };
            let missing: Vec<&String> = self.locks.iter().filter(|lock| !granted(lock)).collect();
            if missing.is_empty() {
                return;
            }
            assert!(
                before.elapsed() < PATIENCE,
                "{when}: no grant of {missing:?} within {PATIENCE:?}; logs and the witness are in {}",
                self.servers.dir().display()
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads the grant times that the contenders recorded.
    #[must_use]
    pub fn pulse(&self) -> Pulse {
        let files = self.contenders.iter().map(|one| one.pulse().to_owned());
        Pulse::read(&files.collect::<Vec<PathBuf>>())
    }

    /// Checks that the kept locks are still held, ends all clients, and checks the witness file.
    ///
    /// # Panics
    /// If a client does not end.
    pub async fn verify(&mut self) -> TestResult {
        self.until_all_served().await;
        let mut result = TestResult {
            locks_lost: self.count_lost_locks().await,
            ..TestResult::default()
        };
        for contender in &mut self.contenders {
            contender.end().await;
            let said = contender.reports();
            result.locks_lost += said.kept_lost;
            if let Some(why) = said.lost.first() {
                let name = contender.name().to_owned();
                result.lost.insert(name, why.clone());
            } else {
                result.lived += usize::from(said.closed);
            }
        }
        match self.witness.verify() {
            Ok(grants) => result.grants = grants,
            Err(found) => result.violation = Some(found.to_string()),
        }
        result
    }

    /// Counts the kept locks of live sessions that a new client does not find locked.
    async fn count_lost_locks(&mut self) -> usize {
        let client = self.client("thief").await;
        let lockspace = client.lockspace(LOCKSPACE).await.expect("the lockspace");
        let mut taken = 0;
        for contender in &mut self.contenders {
            if contender.process().ended().is_some() || contender.reports().sessions.len() != 1 {
                continue;
            }
            for from in (0..self.keep).step_by(TRIES_AT_ONCE) {
                let mut tries = JoinSet::new();
                for number in from..self.keep.min(from + TRIES_AT_ONCE) {
                    let lockspace = lockspace.clone();
                    let name = kept_name(contender.name(), number);
                    tries.spawn(async move { lockspace.try_lock(name, Mode::Ex).await.err() });
                }
                for answer in tries.join_all().await {
                    taken += usize::from(answer != Some(LockError::TryFailed));
                }
            }
        }
        client.close().await;
        taken
    }
}
