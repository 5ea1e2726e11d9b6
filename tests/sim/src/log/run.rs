//! One run of the simulation that tests the Raft log without locks. It injects the faults that a seed selects, ends
//! (*heals*) them, and checks that the replicas agree and that every call was answered in time.

use dlm_core::Tick;
use dlm_core::cluster::ClusterState;
use dlm_server::storage::Identity;

use super::super::faults::Coverage;
use super::super::network::Traffic;
use super::super::process::{Birth, InputOf, OutputOf};
use super::super::{Faults, Plan, Process, World, report};
use super::{Client, LogDisk, Message, Server};
use crate::checkers::{Fact, Violation, check_safety, progress};

const SERVERS: u32 = 3;

const CLIENTS: u32 = 4;

/// The length of the fault phase.
const PHASE_US: u64 = 5_000_000;

/// How long the run continues after healing.
const HEALED_US: u64 = 5_000_000;

/// The longest time for an answer after healing. It allows for a few elections with split votes, and for clients that
/// try the wrong server first.
const ANSWER_US_MAX: u64 = 4_000_000;

/// The settings of one process.
#[derive(Clone, Debug)]
pub enum Setup {
    /// A server, with the number of servers. Server n is process n - 1.
    Server(Identity, u64),
    /// A client, with the number of servers.
    Client(u32),
}

/// A process of this cluster.
#[derive(Debug)]
pub enum AnyProcess {
    Server(Box<Server>),
    Client(Client),
}

impl Process for AnyProcess {
    type Message = Message;
    type Order = ();
    type Disk = LogDisk;
    type Setup = Setup;

    fn start(
        now: Tick,
        birth: Birth,
        setup: &Setup,
        disk: &mut LogDisk,
        out: &mut Vec<OutputOf<Self>>,
    ) -> Self {
        match setup {
            Setup::Server(identity, servers) => {
                let server = Server::start(now, birth, *identity, *servers, disk, out);
                Self::Server(Box::new(server))
            }
            Setup::Client(servers) => Self::Client(Client::start(now, birth, *servers, out)),
        }
    }

    fn step(&mut self, now: Tick, input: InputOf<Self>, out: &mut Vec<OutputOf<Self>>) {
        match self {
            Self::Server(server) => server.step(now, input, out),
            Self::Client(client) => client.step(now, input, out),
        }
    }

    fn died(&self) -> Option<Fact> {
        match self {
            Self::Server(_) => None,
            Self::Client(client) => Some(Fact::Died {
                client: client.id(),
            }),
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// A digest of the whole run.
    pub trace: u64,
    /// The faults that were injected.
    pub coverage: Coverage,
    pub traffic: Traffic,
    /// Calls that were answered.
    pub answered: u64,
}

fn world(seed: u64) -> World<AnyProcess> {
    let mut world = World::new(seed);
    world.loud = report::loud();
    for (identity, disk) in LogDisk::found(SERVERS) {
        world.add(Setup::Server(identity, SERVERS.into()), disk);
    }
    for _ in 0..CLIENTS {
        world.add(Setup::Client(SERVERS), LogDisk(None));
    }
    for id in world.ids() {
        world.start(id);
    }
    world
}

/// Runs a seed. On a violation, also returns the world for the report.
pub fn run(seed: u64) -> Result<Outcome, (Violation, Box<World<AnyProcess>>)> {
    let mut world = world(seed);
    let (servers, clients) = world.ids().partition(|id| id.0 < SERVERS);
    let faults = Faults {
        servers,
        clients,
        phase_us: PHASE_US,
        pause_us: 150_000,
        lasts_us_max: 2_000_000,
    };
    world.schedule_plan(&Plan::draw(seed, &faults));
    world.run(PHASE_US + HEALED_US);
    match check(&world) {
        Err(violation) => Err((violation, Box::new(world))),
        Ok(answered) => Ok(Outcome {
            trace: world.trace(),
            coverage: world.coverage,
            traffic: world.network.traffic,
            answered,
        }),
    }
}

/// Checks a finished run and returns the number of answered calls.
fn check(world: &World<AnyProcess>) -> Result<u64, Violation> {
    let history = &world.history;
    check_safety(history)?;
    progress::check(history, world.now(), ANSWER_US_MAX)?;
    same_states(world)?;
    let entries = history.entries().iter();
    let answered = entries.filter(|entry| matches!(entry.fact, Fact::Answered { .. }));
    Ok(answered.count() as u64)
}

/// Checks that servers that end at the same log index have equal states.
fn same_states(world: &World<AnyProcess>) -> Result<(), Violation> {
    let states: Vec<&ClusterState> = world
        .ids()
        .filter_map(|id| match world.process(id)? {
            AnyProcess::Server(server) => Some(server.state()),
            AnyProcess::Client(_) => None,
        })
        .collect();
    let differ = states.iter().any(|one| {
        let mut others = states.iter();
        others.any(|other| one.applied() == other.applied() && one != other)
    });
    if !differ {
        return Ok(());
    }
    let text = "two servers that have applied the same entry differ at the end".to_owned();
    Err(Violation::new("replicas", world.now(), None, text))
}
