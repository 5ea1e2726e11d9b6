//! One run of the simulated lock cluster: starts servers and clients, injects the faults that a seed selects, ends
//! (*heals*) them, and checks the history for safety and progress. The `World` is the simulator with all its processes.

use std::collections::BTreeMap;
use std::rc::Rc;

use dlm_core::cluster::{ClusterState, Timing};
use dlm_core::{SessionId, Tick};

use super::super::faults::Coverage;
use super::super::network::Traffic;
use super::super::process::{Birth, InputOf, OutputOf};
use super::super::{Faults, Process, ProcessId, World, report};
use super::client::REPLAY_US_MAX;
use super::coverage::Covered;
use super::disk::LogDisk;
use super::{
    Borrowers, Client, Counters, CoveragePoint, Ending, Hoarder, Hosts, InjectedBug, Message,
    NewAddresses, Order, PlanKind, Role, Server, Setup, TIMING, Workload, plan,
};
use crate::checkers::{
    Fact, Violation, check_safety, faultless, forgotten, pauses, progress, replays,
};

const SERVERS: u32 = 3;

const CLIENTS: u32 = 4;

/// How long each client may *pause* (outlive its lease and wait for a new one), in a scenario with pauses.
const PAUSES_US_MAX: [u64; CLIENTS as usize] = [u64::MAX, u64::MAX, 2_000_000, 0];

/// How long a session may be silent. It is short, so that dead clients are gone at the end of a run.
const SILENCE_US_MAX: u64 = 3_000_000;

/// The length of the fault phase: normally, and in a run with outages of the whole cluster.
const PHASE_US: u64 = 8_000_000;
const OUTAGES_US: u64 = 16_000_000;

/// How long the run continues after healing, and how long before its end clients stop requesting locks.
const HEALED_US: u64 = 13_000_000;
const FINISH_US: u64 = 4_000_000;

/// The longest time for an answer after healing. It allows for an election, the expiry of a freshly renewed session
/// lease, the lease of a second session that the masters evict as a result, and the waiters ahead in the queue.
const ANSWER_US_MAX: u64 = 10_000_000;

/// A process of this cluster.
#[derive(Debug)]
pub enum AnyProcess {
    Server(Box<Server>),
    Client(Box<Client>),
    /// A client with very many locks.
    Hoarder(Box<Hoarder>),
}

impl Process for AnyProcess {
    type Message = Message;
    type Order = Order;
    type Disk = LogDisk;
    type Setup = Setup;

    fn is_large(message: &Message) -> bool {
        message.is_large()
    }

    fn start(
        now: Tick,
        birth: Birth,
        setup: &Setup,
        disk: &mut LogDisk,
        out: &mut Vec<OutputOf<Self>>,
    ) -> Self {
        match setup.role {
            Role::Server(identity) => {
                let server = Server::start(now, birth, identity, setup, disk, out);
                Self::Server(Box::new(server))
            }
            Role::Hoarder(ending) => {
                Self::Hoarder(Box::new(Hoarder::start(now, birth, ending, setup, out)))
            }
            Role::Client => Self::Client(Box::new(Client::start(now, birth, setup, out))),
        }
    }

    fn step(&mut self, now: Tick, input: InputOf<Self>, out: &mut Vec<OutputOf<Self>>) {
        match self {
            Self::Server(server) => server.step(now, input, out),
            Self::Client(client) => client.step(now, input, out),
            Self::Hoarder(hoarder) => hoarder.step(now, input, out),
        }
    }

    fn step_us(&self) -> u64 {
        match self {
            Self::Server(server) => server.step_us(),
            Self::Client(_) | Self::Hoarder(_) => 0,
        }
    }

    fn died(&self) -> Option<Fact> {
        Some(match self {
            Self::Server(server) => Fact::Deposed {
                server: server.id(),
            },
            Self::Hoarder(_) => return None,
            Self::Client(client) => Fact::Died {
                client: client.id(),
            },
        })
    }

    fn expires(&self) -> Option<(Tick, Fact)> {
        match self {
            Self::Server(_) | Self::Hoarder(_) => None,
            Self::Client(client) => Some((client.lease_ends()?, client.expiry())),
        }
    }
}

/// The settings of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scenario {
    /// Inject no faults.
    pub calm: bool,
    /// The kind of fault plan. `None` derives it from the seed.
    pub plan_kind: Option<PlanKind>,
    /// The clients' mix of operations. `None` derives it from the seed.
    pub workload: Option<Workload>,
    /// Whether three of the four clients pause at the end of a lease, instead of losing their sessions.
    pub pauses: bool,
    /// A deliberate bug.
    pub injected_bug: Option<InjectedBug>,
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// A digest of the whole run.
    pub trace: u64,
    /// The faults that were injected.
    pub coverage: Coverage,
    pub traffic: Traffic,
    /// The situations that the run reached.
    pub covered: Covered,
    /// Operations that were answered.
    pub answered: u64,
    /// Journals that were replayed.
    pub replayed: usize,
}

type TestResult = Result<Outcome, (Violation, Box<World<AnyProcess>>)>;

/// Starts the servers and clients of a seed.
#[must_use]
pub fn world(seed: u64, scenario: Scenario, counters: &Counters) -> World<AnyProcess> {
    world_with(seed, scenario, counters, None)
}

fn world_with(
    seed: u64,
    scenario: Scenario,
    counters: &Counters,
    borrowers: Option<&Rc<dyn Borrowers>>,
) -> World<AnyProcess> {
    let clients = PAUSES_US_MAX.map(|us| if scenario.pauses { us } else { 0 });
    world_of(
        seed,
        scenario,
        (SERVERS, &clients),
        (TIMING, SILENCE_US_MAX),
        counters,
        borrowers,
    )
}

/// Starts so many servers, and a client for each limit of a pause.
pub(super) fn world_of(
    seed: u64,
    scenario: Scenario,
    (servers, clients): (u32, &[u64]),
    (timing, silence_us_max): (Timing, u64),
    counters: &Counters,
    borrowers: Option<&Rc<dyn Borrowers>>,
) -> World<AnyProcess> {
    let new_addresses = NewAddresses::default();
    let large = scenario.plan_kind == Some(PlanKind::Large);
    let setup = |role| Setup {
        large,
        new_addresses: new_addresses.clone(),
        role,
        servers,
        hosts: Hosts::of(seed, servers),
        pause_us_max: 0,
        timing,
        silence_us_max,
        workload: scenario.workload.unwrap_or_else(|| Workload::of(seed)),
        counters: counters.clone(),
        injected_bug: scenario.injected_bug,
        borrowers: borrowers.cloned(),
    };
    let mut world = World::new(seed);
    world.loud = report::loud();
    for (identity, disk) in LogDisk::found(servers) {
        world.add(setup(Role::Server(identity)), disk);
    }
    for &pause_us_max in clients {
        let mut setup = setup(Role::Client);
        setup.pause_us_max = pause_us_max;
        world.add(setup, LogDisk(None));
    }
    if large {
        let ending = [Ending::Goodbye, Ending::Death, Ending::Leave][(seed % 3) as usize];
        world.add(setup(Role::Hoarder(ending)), LogDisk(None));
    }
    for id in world.ids() {
        world.start(id);
    }
    world
}

/// Runs a seed. On a violation, also returns the world for the report.
pub fn run(seed: u64, scenario: Scenario) -> TestResult {
    run_with(seed, scenario, None)
}

/// Runs a seed whose clients hold glocks (cached locks). `borrowers` puts a test's cache on top of one of the glocks.
pub fn run_borrowers(seed: u64, borrowers: Rc<dyn Borrowers>) -> TestResult {
    let scenario = Scenario {
        workload: Some(Workload::Glocks),
        ..Scenario::default()
    };
    run_with(seed, scenario, Some(&borrowers))
}

fn run_with(seed: u64, scenario: Scenario, borrowers: Option<&Rc<dyn Borrowers>>) -> TestResult {
    let counters = Counters::default();
    let mut world = world_with(seed, scenario, &counters, borrowers);
    let (servers, clients) = world.ids().partition(|id| id.0 < SERVERS);
    let plan_kind = scenario.plan_kind.unwrap_or_else(|| PlanKind::of(seed));
    let phase_us = match plan_kind {
        PlanKind::Outage => OUTAGES_US,
        _ => PHASE_US,
    };
    let faults = Faults {
        servers,
        clients,
        phase_us,
        pause_us: 250_000,
        lasts_us_max: 4_500_000,
    };
    let mut plan = plan::draw(seed, plan_kind, &faults);
    if scenario.calm {
        plan.faults.drain(..plan.faults.len() - 1);
    }
    world.schedule_plan(&plan);
    for client in faults.clients {
        world.order(phase_us + HEALED_US - FINISH_US, client, Order::Finish);
    }
    world.run(phase_us + HEALED_US);
    read_tables(&mut world);
    let covered = counters.counts(&world.history);
    let extra_check = match (plan_kind, borrowers) {
        (PlanKind::Large, _) => check_leases(&world, &covered),
        (PlanKind::Outage, _) => check_outage(&world),
        (_, Some(borrowers)) => borrowers
            .check()
            .map_err(|text| Violation::new("loans", world.now(), None, text)),
        _ => Ok(()),
    };
    match extra_check.and_then(|()| check(&world, scenario.workload == Some(Workload::Journals))) {
        Err(violation) => Err((violation, Box::new(world))),
        Ok(answered) => Ok(Outcome {
            trace: world.trace(),
            covered,
            coverage: world.coverage,
            traffic: world.network.traffic,
            answered,
            replayed: replays::count(&world.history),
        }),
    }
}

/// Checks a finished run and returns the number of answered operations.
fn check(world: &World<AnyProcess>, journals: bool) -> Result<u64, Violation> {
    let history = &pauses::with_losses(&world.history);
    check_safety(history)?;
    pauses::check(history)?;
    faultless::check(history)?;
    check_converged(world)?;
    progress::check(history, world.now(), ANSWER_US_MAX)?;
    forgotten::check(history)?;
    if journals {
        replays::check(history)?;
    }
    let entries = history.entries().iter();
    let answered = entries.filter(|entry| matches!(entry.fact, Fact::Ended { .. }));
    Ok(answered.count() as u64)
}

/// Checks that no session or running server was declared lost. A server's lease may lapse only after a fault, because
/// no leader renews it during an election.
fn check_leases(world: &World<AnyProcess>, covered: &Covered) -> Result<(), Violation> {
    let lease_lapse = world
        .coverage
        .faults
        .is_empty()
        .then_some(CoveragePoint::ServerLeaseRanOut);
    let mut losses = [CoveragePoint::SessionLost, CoveragePoint::ServerBeganAgain]
        .into_iter()
        .chain(lease_lapse);
    match losses.find(|&loss| covered.count(loss) > 0) {
        None => Ok(()),
        Some(loss) => {
            let times = covered.count(loss);
            let text = format!("{loss:?}, {times} times, and no fault explains it");
            Err(Violation::new("leases", world.now(), None, text))
        }
    }
}

/// Checks that no session that may pause was declared dead.
fn check_outage(world: &World<AnyProcess>) -> Result<(), Violation> {
    let mut entries = world.history.entries().iter();
    let dead = entries.find(|entry| matches!(entry.fact, Fact::HeardDead { .. }));
    dead.map_or(Ok(()), |entry| {
        let text = format!("{:?}, after an outage that ended for all", entry.fact);
        Err(Violation::new("outages", entry.at, None, text))
    })
}

fn servers(world: &World<AnyProcess>) -> impl Iterator<Item = &Server> {
    world.ids().filter_map(|id| match world.process(id)? {
        AnyProcess::Server(server) => Some(&**server),
        AnyProcess::Client(_) | AnyProcess::Hoarder(_) => None,
    })
}

fn clients(world: &World<AnyProcess>) -> impl Iterator<Item = &Client> {
    world.ids().filter_map(|id| match world.process(id)? {
        AnyProcess::Server(_) | AnyProcess::Hoarder(_) => None,
        AnyProcess::Client(client) => Some(&**client),
    })
}

/// Checks that the servers end in the same state, all servers and sessions are live, and every slot (hash partition of
/// the resources) has a master that serves it.
fn check_converged(world: &World<AnyProcess>) -> Result<(), Violation> {
    let violated = |text| Err(Violation::new("converged", world.now(), None, text));
    let states: Vec<&ClusterState> = servers(world)
        .map(|server| server.machine().state())
        .collect();
    if states.iter().any(|state| *state != states[0]) {
        return violated("the servers' states differ at the end".to_owned());
    }
    let state = states[0];
    let running = state.running().count();
    if running != SERVERS as usize {
        return violated(format!("the log lists {running} running servers"));
    }
    let unserved = state.slots().find(|(_, slot)| !slot.serving);
    if let Some((slot, at)) = unserved {
        return violated(format!("slot {} is not served: {at:?}", slot.number()));
    }
    if !state.moves_due().is_empty() {
        return violated(format!("{} moves are due", state.moves_due().len()));
    }
    let mut theirs: Vec<SessionId> = clients(world).filter_map(Client::session).collect();
    theirs.sort_unstable();
    let known: Vec<SessionId> = state.sessions().keys().copied().collect();
    if theirs != known || known.len() != CLIENTS as usize {
        return violated(format!(
            "clients are {theirs:?}, and servers know {known:?}"
        ));
    }
    Ok(())
}

/// Records the final contents of the masters' tables. Skips the locks of sessions that no live client has.
fn read_tables(world: &mut World<AnyProcess>) {
    let sessions: BTreeMap<SessionId, &Client> = clients(world)
        .filter_map(|client| Some((client.session()?, client)))
        .collect();
    let mut facts = Vec::new();
    for server in servers(world) {
        for master in server.machine().masters() {
            let at = server.machine().state().slot(master.slot());
            if at.epoch != master.epoch() {
                continue;
            }
            for resource in master.table().view(None) {
                for lock in resource.locks {
                    if let Some(client) = sessions.get(&lock.session) {
                        facts.push(Fact::InTable {
                            lock: client.lock(lock.lock),
                            resource: crate::checkers::Resource {
                                lockspace: resource.lockspace,
                                name: resource.name.clone(),
                            },
                            mode: lock.granted,
                        });
                    }
                }
            }
        }
    }
    facts.push(Fact::TablesRead);
    let first = ProcessId(0);
    for fact in facts {
        world.fact(first, fact);
    }
}

const _: () = assert!(FINISH_US < HEALED_US && ANSWER_US_MAX < HEALED_US);
// A client that leaves while it owes a replay counts as dead, and is purged only after its lease and its own replay.
const _: () = assert!(TIMING.session_lease_us + REPLAY_US_MAX < FINISH_US);
const _: () = assert!(TIMING.session_lease_us * 2 < ANSWER_US_MAX);
