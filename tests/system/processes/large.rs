//! Tests that ending a session with very many locks, in every possible way, causes no failover and does not cost
//! another session (the *bystander*) its lease. `Stage` is the fixture with the lock servers.
//!
//! One server masters all the locks. `GLOCKWORK_LOCKS` sets the number of locks, and `--nocapture` shows the times.

use std::time::{Duration, Instant};

use dlm_admin::inspect;
use dlm_core::link::{PlaceOrigin, SlotMap};
use dlm_core::{Owner, RequestFlags};
use dlm_locks::{Client, ClusterOptions, Guard, LockError, Lockspace, Mode};
use tests::process::{Stage, StageOptions, master_of, run_alone, within};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Releasing this many locks in one step would cost a server its lease. To save time, only the goodbye case uses all of
/// them, and the other cases a tenth.
const LOCKS: usize = 400_000;

/// How many locks are asked for at once.
const TASKS: usize = 1000;

/// How the large session gives up its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// It closes while it holds them.
    Goodbye,
    /// It unlocks each lock, and then closes.
    Unlocks,
    /// It leaves the lockspace.
    Leave,
    /// Their owner ends, and an operator purges the orphaned locks.
    Orphans,
    Death,
    Eviction,
    /// The session does not end: its master dies and restarts.
    Failover,
}

/// The cluster, the server that masters all the locks, and the locks' names.
struct Scene {
    stage: Stage,
    /// The bystander's handle of the lockspace.
    lockspace: Lockspace,
    master: usize,
    names: Vec<String>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn ending_a_session_with_many_locks_causes_no_failover() {
    run_alone(4 * super::LIMIT, "a large session", run_all_endings()).await;
}

async fn run_all_endings() {
    let asked = std::env::var("GLOCKWORK_LOCKS").ok();
    let asked = asked.map(|it| it.parse().expect("a number"));
    let mut options = StageOptions {
        contenders: 0,
        locks_per_server: 0,
        ..StageOptions::default()
    };
    options.servers.arguments = vec!["--metrics-listen".into(), "127.0.0.1:0".into()];
    let mut stage = Stage::start(options).await;
    stage.until_balanced().await;
    let bystander = stage.client("bystander").await;
    let options = ClusterOptions {
        fenced: true,
        ..ClusterOptions::default()
    };
    let lockspace = bystander.lockspace_with("large", options).await.unwrap();
    let (master, map) = (stage.follower().await, stage.map().await);
    let names = (0_u64..).map(|number| number.to_string());
    let names = names.filter(|name| master_of(&map, lockspace.id(), name) == Some(master));
    let names = names.take(asked.unwrap_or(LOCKS)).collect();
    let mut scene = Scene {
        stage,
        lockspace,
        master,
        names,
    };
    for ending in [
        Ending::Goodbye,
        Ending::Unlocks,
        Ending::Leave,
        Ending::Orphans,
        Ending::Death,
        Ending::Eviction,
        Ending::Failover,
    ] {
        within(super::LIMIT, &format!("{ending:?}"), scene.run_case(ending)).await;
        assert!(bystander.lease().is_ok(), "{ending:?}");
        scene.names.truncate(asked.unwrap_or(LOCKS / 10));
    }
}

impl Scene {
    fn master(&self) -> dlm_locks::Servers {
        dlm_locks::Servers::parse(&self.stage.servers.endpoint(self.master)).unwrap()
    }

    async fn run_case(&mut self, ending: Ending) {
        let before = self.stage.map().await;
        let client = self.stage.client("large").await;
        let (lockspace, task) = (
            client.lockspace("large").await.unwrap(),
            client.task("task"),
        );
        let began = Instant::now();
        let mut guards = take(&lockspace, &self.names, task.owner()).await;
        let (taken, began) = (began.elapsed(), Instant::now());
        let (stop, stopped) = oneshot::channel();
        let bystander = tokio::spawn(stand_by(self.lockspace.clone(), stopped));
        let (locks, session) = (self.names.len() as u32, client.id().0);
        match ending {
            Ending::Goodbye => client.clone().close().await,
            Ending::Unlocks => {
                guards.clear();
                client.clone().close().await;
            }
            Ending::Leave => assert_eq!(lockspace.leave().await, Ok(locks)),
            Ending::Orphans => {
                assert_eq!(task.end().await, Ok(0));
                let purged = inspect::purge(&self.master(), "large", session, None).await;
                assert_eq!(purged.unwrap().locks, locks);
            }
            Ending::Death => {
                client.abandon("it dies");
                fence(&client).await;
            }
            Ending::Eviction => {
                inspect::evict(client.servers(), session).await.unwrap();
                fence(&client).await;
            }
            Ending::Failover => self.fail_over(&before).await,
        }
        let answered = began.elapsed();
        self.try_some(ending, session).await;
        let ended = began.elapsed();
        drop(stop);
        let longest = bystander.await.unwrap();
        println!(
            "{ending:?}: {locks} locks taken in {taken:.2?}, answered after {answered:.2?}, \
             all done after {ended:.2?}; a bystander waited {longest:.1?} at most"
        );
        let metrics = self.stage.servers.metrics(self.master).await;
        let steps = metrics
            .lines()
            .filter_map(|line| line.strip_prefix("glockwork_step_seconds_bucket"));
        println!("  steps so far: {}", steps.collect::<Vec<_>>().join(" "));
        let lives = matches!(ending, Ending::Leave | Ending::Orphans | Ending::Failover);
        assert_eq!(client.lease().is_ok(), lives, "{ending:?}");
        let same = self.stage.map().await.slots == before.slots;
        assert!(
            same || ending == Ending::Failover,
            "{ending:?} caused a failover"
        );
        client.close().await;
    }

    /// Tries locks in all slots, the newest first, as soon as the master has learned of the session's end.
    async fn try_some(&self, ending: Ending, session: u64) {
        let master = self.master();
        let is_over = !matches!(ending, Ending::Leave | Ending::Orphans | Ending::Failover);
        while is_over
            && inspect::status(&master)
                .await
                .unwrap()
                .sessions
                .iter()
                .any(|it| it.session == session)
        {
            sleep(Duration::from_millis(5)).await;
        }
        let expected = (ending == Ending::Failover).then_some(LockError::TryFailed);
        for name in self.names.iter().rev().take(500) {
            let tried = self.lockspace.try_lock(name, Mode::Ex).await;
            assert_eq!(tried.err(), expected, "{ending:?}, {name}");
        }
    }

    /// Kills the master and starts it again. Its slots are recovered once, and every other move is planned.
    async fn fail_over(&mut self, before: &SlotMap) {
        let began = Instant::now();
        self.stage.servers.kill(self.master).await;
        self.stage.until_drained(self.master).await;
        println!("  recovered after {:.2?}", began.elapsed());
        let recovered = self.stage.map().await;
        self.stage.servers.restart(self.master);
        self.stage.until_balanced().await;
        let last = self.stage.map().await;
        for ((first, then), last) in before.slots.iter().zip(recovered.slots).zip(last.slots) {
            let was_lost = first.master.as_ref().unwrap().server.0 == self.master as u64;
            assert_eq!(then.epoch.0, first.epoch.0 + u32::from(was_lost));
            let moved = last.epoch.0 == then.epoch.0 + 1 && last.origin == PlaceOrigin::Planned;
            assert!(last.epoch == then.epoch || moved, "{then:?}, {last:?}");
        }
    }
}

async fn take(lockspace: &Lockspace, names: &[String], owner: Owner) -> Vec<Vec<Guard>> {
    let mut tasks = JoinSet::new();
    for names in names.chunks(names.len().div_ceil(TASKS)) {
        let (lockspace, names) = (lockspace.clone(), names.to_vec());
        tasks.spawn(async move {
            let mut guards = Vec::new();
            for name in names {
                let asked = lockspace.request(name, Mode::Ex, RequestFlags::PERSISTENT, owner);
                guards.push(asked.await.unwrap());
            }
            guards
        });
    }
    tasks.join_all().await
}

/// Confirms the fence as soon as the session is dead.
async fn fence(client: &Client) {
    while inspect::confirm_fence(client.servers(), client.id().0)
        .await
        .is_err()
    {
        sleep(Duration::from_millis(50)).await;
    }
}

/// Takes locks of its own until it is stopped. Returns its longest wait.
async fn stand_by(lockspace: Lockspace, mut stopped: oneshot::Receiver<()>) -> Duration {
    let (mut longest, mut number) = (Duration::ZERO, 0);
    while stopped.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
        number += 1;
        let began = Instant::now();
        drop(
            lockspace
                .lock(format!("own {number}"), Mode::Ex)
                .await
                .unwrap(),
        );
        longest = longest.max(began.elapsed());
        sleep(Duration::from_millis(1)).await;
    }
    longest
}
