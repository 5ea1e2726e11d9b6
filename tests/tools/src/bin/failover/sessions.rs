//! Stresses a cluster with the maximum number of sessions, which all at once join, idle, lose servers, leave and die.
//!
//! Every session has its own connections and holds a lock. One more session, the *bystander*, keeps taking locks on
//! another thread, to show how long others must wait meanwhile.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use dlm_core::cluster::CommandRefusal;
use dlm_core::cluster::limits::SESSIONS_MAX;
use dlm_locks::{Client, ConnectOptions, Guard, Mode};
use rustix::process::{Resource, getrlimit, setrlimit};
use tests::process::{Masters, PATIENCE, Servers, not_served, slots_of, within};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The interval between two polls of the servers, and between two locks of the bystander.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
pub(super) struct Options {
    /// How many sessions, the bystander included.
    #[arg(long, default_value_t = SESSIONS_MAX)]
    count: usize,
    /// How many servers.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    servers: u8,
    /// Give a lone server a data directory, and restart it. Several servers always have one.
    #[arg(long)]
    data: bool,
    /// Over how many lockspaces the sessions are spread.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
    lockspaces: u16,
    /// How many sessions are joining at any time.
    #[arg(long, default_value_t = SESSIONS_MAX)]
    at_once: usize,
    /// The sessions' lease, in milliseconds.
    #[arg(long, default_value_t = 20_000)]
    lease_ms: u64,
    /// For how many seconds they idle.
    #[arg(long, default_value_t = 10)]
    idle: u64,
}

struct Run {
    options: Options,
    servers: Servers,
    crowd: Vec<(Client, Guard)>,
    bystander: Client,
    /// The bystander's longest wait for a lock in this phase.
    longest_us: Arc<AtomicU64>,
    /// When this phase began, and the CPU time that the servers and this process had used by then.
    begun: (Instant, Vec<Duration>),
    /// How many times the cluster has declared a running server lost.
    false_failovers: usize,
    passed: bool,
}

/// Prints a line for each phase. Returns whether all sessions joined and lived, without a false failover.
pub(super) async fn run(options: Options) -> bool {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    let needed = options.count as u64 * (u64::from(options.servers) + 1) + 100;
    if files.maximum.is_some_and(|max| max < needed) || setrlimit(Resource::Nofile, files).is_err()
    {
        eprintln!("failover: this needs {needed} open files; raise ulimit -Hn, or lower --count");
        return false;
    }
    let data = tempfile::tempdir().expect("a temporary directory");
    let lease = format!("--session-lease-ms={}", options.lease_ms);
    let directory = format!("--data={}", data.path().display());
    let mut arguments = vec!["--metrics-listen=127.0.0.1:0", &lease];
    if options.data && options.servers == 1 {
        arguments.push(&directory);
    }
    let servers = Servers::as_shipped(options.servers.into(), &arguments).await;
    let (bystander, _) = join(servers.endpoints(), 0, 0).await.expect("a session");
    let mut run = Run {
        options,
        servers,
        crowd: Vec::new(),
        bystander,
        longest_us: Arc::default(),
        begun: (Instant::now(), Vec::new()),
        false_failovers: 0,
        passed: true,
    };
    run.until_balanced(None).await;
    tokio::spawn(stand_by(run.bystander.clone(), Arc::clone(&run.longest_us)));
    within(10 * PATIENCE, "all phases", run.phases()).await;
    run.passed
}

impl Run {
    async fn phases(&mut self) {
        let runtime = Builder::new_multi_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        self.begun = (Instant::now(), self.cpu_times());
        self.join_all(&runtime).await;
        if self.crowd.len() + 1 == SESSIONS_MAX {
            let refusal = join(self.servers.endpoints(), 0, 0)
                .await
                .err()
                .unwrap_or_default();
            self.passed &= refusal.contains(&CommandRefusal::Sessions.to_string());
            self.report("one too many");
            println!("    {refusal}");
        }
        sleep(Duration::from_secs(self.options.idle)).await;
        self.report("idle");
        self.lose_servers().await;
        for (client, lock) in self.crowd.drain(..) {
            drop(lock);
            runtime.spawn(client.close());
        }
        self.until_purged().await;
        self.report("all leave");
        self.join_all(&runtime).await;
        tokio::task::block_in_place(|| drop(runtime));
        self.crowd.clear();
        self.until_purged().await;
        self.report("all die");
    }

    async fn join_all(&mut self, runtime: &Runtime) {
        let (mut joining, mut ended) = (JoinSet::new(), Vec::new());
        for number in 1..self.options.count {
            if joining.len() >= self.options.at_once {
                ended.extend(joining.join_next().await.map(|one| one.expect("no panic")));
            }
            let lockspace = number % usize::from(self.options.lockspaces);
            joining.spawn_on(
                join(self.servers.endpoints(), number, lockspace),
                runtime.handle(),
            );
        }
        ended.extend(joining.join_all().await);
        if let Some(why) = ended.iter().find_map(|one| one.as_ref().err()) {
            println!("WRONG: {why}");
            self.passed = false;
        }
        self.crowd.extend(ended.into_iter().flatten());
        self.report("join and lock");
    }

    async fn lose_servers(&mut self) {
        if self.options.servers == 1 && self.options.data {
            self.servers.crash(1).await;
            self.begun.1[0] = Duration::ZERO;
            self.until_balanced(None).await;
            // Until the new process masters the slots, the map is that of the old one.
            while self.gauge(1, "glockwork_slots{").await == 0 {
                sleep(POLL_INTERVAL).await;
            }
            self.until_balanced(None).await;
            self.report("restart");
        }
        if self.options.servers < 3 {
            return;
        }
        for (phase, leads) in [("follower killed", 0), ("leader killed", 1)] {
            let mut victim = 1;
            while self.gauge(victim, "glockwork_leader ").await != leads {
                victim = victim % usize::from(self.options.servers) + 1;
            }
            self.servers.kill(victim).await;
            self.until_balanced(Some(victim)).await;
            self.report(phase);
            self.servers.restart(victim);
            self.until_balanced(None).await;
            self.report("it is back");
        }
    }

    /// Waits until all slots (hash partitions of the locks) are served, and spread evenly over the servers that are up.
    async fn until_balanced(&self, down: Option<usize>) {
        let up: Vec<_> = self
            .servers
            .numbers()
            .filter(|&one| Some(one) != down)
            .collect();
        // A server that has just started has an old map, so all have to agree.
        for &asked in &up {
            loop {
                if let Some(mut server) = Masters::at(&self.servers.endpoint(asked)).await
                    && let Some(map) = server.map().await
                    && not_served(&map) == 0
                    && up
                        .iter()
                        .all(|&one| slots_of(&map, one) >= map.slots.len() / up.len())
                {
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Waits until the cluster has purged the crowd. Servers count their sessions once a second.
    async fn until_purged(&self) {
        sleep(Duration::from_secs(1)).await;
        while self.gauge(1, "glockwork_sessions{").await > 1 {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sums a server's metrics whose lines start with `prefix`.
    async fn gauge(&self, server: usize, prefix: &str) -> u64 {
        let metrics = self.servers.metrics(server).await;
        let lines = metrics.lines().filter(|line| line.starts_with(prefix));
        let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
        values
            .reduce(|sum, one| sum + one)
            .expect("the server has this metric")
    }

    /// Returns the CPU time of each server, and of this process.
    fn cpu_times(&mut self) -> Vec<Duration> {
        let pids = self
            .servers
            .numbers()
            .map(|one| self.servers.process(one).pid());
        let pids = pids.chain([Some(rustix::process::getpid())]);
        let stats = pids
            .map(|pid| fs::read_to_string(format!("/proc/{}/stat", pid?.as_raw_nonzero())).ok());
        let time = |stat: String| {
            // User and system time, in hundredths of a second.
            let times = stat.split(' ').skip(13).take(2).flat_map(str::parse::<u64>);
            Duration::from_millis(10 * times.sum::<u64>())
        };
        stats
            .map(|stat| stat.map_or(Duration::ZERO, time))
            .collect()
    }

    /// Prints the line of a phase, and begins the next one.
    fn report(&mut self, phase: &str) {
        let now = (Instant::now(), self.cpu_times());
        let (since, before) = std::mem::replace(&mut self.begun, now);
        let seconds = since.elapsed().as_secs_f64();
        let used = self.begun.1.iter().zip(before);
        let used = used.map(|(now, before)| now.saturating_sub(before).as_secs_f64());
        let mut shares: Vec<_> = used
            .map(|used| format!("{:5.1} %", 100.0 * used / seconds))
            .collect();
        let clients = shares.pop().unwrap_or_default();
        let all = self.crowd.iter().map(|one| &one.0).chain([&self.bystander]);
        let lost = all.filter(|one| one.lease().is_err()).count();
        let logs = self
            .servers
            .numbers()
            .map(|one| self.servers.process(one).log());
        let given_up = logs
            .map(|log| log.matches("gave this server up").count())
            .sum();
        let false_failovers = given_up - std::mem::replace(&mut self.false_failovers, given_up);
        self.passed &= lost == 0 && false_failovers == 0;
        println!(
            "{phase:15} {seconds:5.1} s; processor: servers {}, clients {clients}; {} sessions, {lost} lost; \
             {false_failovers} false failovers; the bystander waited {} ms at most",
            shares.join(" "),
            self.crowd.len() + 1,
            self.longest_us.swap(0, Ordering::Relaxed) / 1000,
        );
    }
}

async fn join(servers: String, number: usize, lockspace: usize) -> Result<(Client, Guard), String> {
    let joining = async {
        let name = format!("node{number}");
        let options = ConnectOptions {
            servers: servers.parse()?,
            name: name.clone(),
        };
        let client = Client::connect(options).await?;
        let lockspace = client.lockspace(&format!("space{lockspace}")).await?;
        Ok((client, lockspace.lock(name.as_str(), Mode::Ex).await?))
    };
    joining
        .await
        .map_err(|error: Box<dyn std::error::Error + Send + Sync>| error.to_string())
}

async fn stand_by(client: Client, longest_us: Arc<AtomicU64>) -> Option<()> {
    let lockspace = client.lockspace("space0").await.ok()?;
    for number in 0_u64.. {
        let asked = Instant::now();
        drop(
            lockspace
                .lock(number.to_string().as_str(), Mode::Ex)
                .await
                .ok()?,
        );
        longest_us.fetch_max(asked.elapsed().as_micros() as u64, Ordering::Relaxed);
        sleep(POLL_INTERVAL).await;
    }
    None
}
