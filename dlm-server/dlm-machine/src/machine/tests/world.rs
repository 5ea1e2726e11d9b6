//! `World`: a simulated cluster for the tests of the lock server's state machine. It runs servers (three at first),
//! their disks, a network and clients in virtual time, with delays and losses drawn from a seed. Each *slot* (a shard
//! of the resources) has one server as its *master*.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dlm_core::call::{Call, CallAnswer, CallId};
use dlm_core::cluster::{Endpoint, FenceOutcome, Fenced, Reason, Timing};
use dlm_core::link::{FromServer, Hello, ToServer};
use dlm_core::recovery::PhaseName;
use dlm_core::{Limits, ServerId, SessionId, SlotId, Tick};
use glockwork_proto::internal::backup::BackupMessage;

use super::client::Client;
use crate::machine::JoinTerms;
use crate::machine::{
    Input, MachineConfig, Notice, OrderId, Ordered, Output, ServerMachine, SessionAge, StreamId,
};
use crate::members::{Member, Members, ServerIdentity};
use crate::replica::{Config, Replica, Role};
use crate::storage::{ClusterId, Founding, Identity, MemoryStorage, Storage, Write};

/// The timeout for an expected event, in microseconds of simulated time.
pub(super) const PATIENCE_US: u64 = 60_000_000;

/// Takes snapshots often, so that every test exercises them.
const REPLICA: Config = Config {
    snapshot_entries: 32,
    entries_kept: 8,
    ..Config::DEFAULT
};

struct Server {
    disk: MemoryStorage,
    life: Option<Life>,
    lives: u64,
}

/// One run of a server's process, from its start until it is killed. A field `life` elsewhere is such a run's number.
struct Life {
    machine: ServerMachine,
    /// The writes that the disk has not completed yet.
    writes: VecDeque<Write>,
    ticks_at: Tick,
}

/// A scheduled event.
enum Due {
    Tick {
        server: usize,
        life: u64,
    },
    Disk {
        server: usize,
        life: u64,
    },
    /// A message or a call, for whichever process the server has by then.
    Input {
        to: usize,
        input: Input,
    },
    Backup {
        from: ServerId,
        to: usize,
        message: BackupMessage,
    },
    Answered {
        client: usize,
        call: CallId,
        answer: CallAnswer,
    },
    /// An input for the process that the stream was opened to.
    ToServer {
        stream: StreamId,
        input: Input,
    },
    ToClient {
        stream: StreamId,
        message: Option<FromServer>,
    },
    Client {
        client: usize,
    },
}

/// A client's stream. To keep messages in order, it has the last arrival time at the server (`up`) and client (`down`).
struct Wire {
    client: usize,
    server: usize,
    life: u64,
    up: Tick,
    down: Tick,
}

pub(super) struct World {
    pub(super) now: Tick,
    servers: Vec<Server>,
    pub(super) replica: Config,
    pub(super) clients: Vec<Client>,
    due: BTreeMap<(Tick, u64), Due>,
    sequence: u64,
    /// The state of the random number generator.
    rng: u64,
    /// The pairs of sender and recipient whose messages are lost.
    pub(super) cuts: BTreeSet<(usize, usize)>,
    /// How many ticks all servers have had.
    pub(super) ticks: u64,
    /// The percentage of messages between servers that are lost.
    pub(super) loss: u64,
    wires: BTreeMap<StreamId, Wire>,
    /// The client that made each call.
    calls: BTreeMap<CallId, usize>,
    /// Clients that receive nothing over their streams.
    pub(super) deaf: BTreeSet<usize>,
    /// The durations with which servers start from now on.
    pub(super) timing: Timing,
    /// The lease that clients ask for from now on.
    pub(super) wanted_lease_us: u64,
    /// If set, the clients can pause, and may be silent for this long.
    pub(super) silence_us_max: Option<u64>,
    /// Whether a fence command is configured.
    pub(super) fences: bool,
    /// The session of each run of the fence command, whether or not it succeeded.
    pub(super) fenced: Vec<SessionId>,
    /// The session age that was passed to the last fence command.
    pub(super) fenced_age: SessionAge,
    pub(super) fences_fail: bool,
    /// The log messages so far, each with the server that wrote it.
    pub(super) notices: Vec<(usize, Notice)>,
    /// The operations whose replies were marked as lazy: no client waits for them.
    pub(super) lazy: Vec<dlm_core::OpId>,
    /// Whether the messages about copies of locks are lost, although all other messages arrive.
    pub(super) loses_copies: bool,
    /// How many messages with records the masters have sent to their backups.
    pub(super) record_messages: u64,
    pub(super) answers: Vec<(CallId, CallAnswer)>,
    /// The results of operators' orders, such as a purge of orphan locks.
    pub(super) ordered: Vec<(OrderId, Ordered)>,
}

pub(super) fn identity(server: usize) -> Identity {
    let number = server as u64 + 1;
    Identity {
        cluster: ClusterId(1),
        server: ServerId(number),
        server_identity: ServerIdentity(u128::from(number) + 1000),
    }
}

pub(super) fn endpoint(server: usize) -> Endpoint {
    Endpoint::new(format!("server{server}:7170")).expect("an address")
}

impl World {
    /// Makes a cluster of three and starts the servers in `run`.
    pub(super) fn new(seed: u64, run: &[usize]) -> Self {
        Self::keeping(seed, run, REPLICA.entries_kept)
    }

    /// Makes a cluster whose log keeps `entries_kept` entries. A server that lags further gets a snapshot and
    /// loses its slots.
    pub(super) fn keeping(seed: u64, run: &[usize], entries_kept: u64) -> Self {
        let members = (0..3).map(identity).map(|one| {
            let identity = one.server_identity;
            let voter = true;
            (one.server, Member { identity, voter })
        });
        let founding = Founding::Together(Members::new(members));
        let servers = (0..3).map(|server| Server {
            disk: MemoryStorage::create(identity(server), founding.clone()),
            life: None,
            lives: 0,
        });
        let mut world = Self {
            now: Tick(1_000_000),
            servers: servers.collect(),
            replica: Config {
                entries_kept,
                ..REPLICA
            },
            clients: Vec::new(),
            due: BTreeMap::new(),
            sequence: 0,
            rng: seed,
            cuts: BTreeSet::new(),
            ticks: 0,
            loss: 0,
            wires: BTreeMap::new(),
            calls: BTreeMap::new(),
            deaf: BTreeSet::new(),
            timing: Timing::DEFAULT,
            wanted_lease_us: 0,
            silence_us_max: None,
            fences: false,
            fenced: Vec::new(),
            fenced_age: SessionAge::default(),
            fences_fail: false,
            notices: Vec::new(),
            lazy: Vec::new(),
            loses_copies: false,
            record_messages: 0,
            answers: Vec::new(),
            ordered: Vec::new(),
        };
        for &server in run {
            world.start(server);
        }
        world
    }

    /// Starts a server that is no member yet, and returns its number.
    pub(super) fn join(&mut self) -> usize {
        let server = self.servers.len();
        let disk = MemoryStorage::create(identity(server), Founding::Join);
        self.servers.push(Server {
            disk,
            life: None,
            lives: 0,
        });
        self.start(server);
        server
    }

    /// Counts the servers, including stopped ones and non-members.
    pub(super) fn count(&self) -> usize {
        self.servers.len()
    }

    /// Kills a server and gives it an empty disk with this identity.
    pub(super) fn wipe(&mut self, server: usize, server_identity: ServerIdentity) {
        self.kill(server);
        let identity = Identity {
            server_identity,
            ..identity(server)
        };
        self.servers[server].disk = MemoryStorage::create(identity, Founding::Join);
    }

    /// Returns a random number less than `below`.
    pub(super) fn random_below(&mut self, below: u64) -> u64 {
        self.rng = self.rng.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.rng ^ (self.rng >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (z ^ (z >> 31)) % below
    }

    fn at(&mut self, at: Tick, due: Due) {
        self.sequence += 1;
        self.due.insert((at, self.sequence), due);
    }

    fn later(&mut self, micros: u64, due: Due) {
        self.at(self.now.plus(micros), due);
    }

    pub(super) fn start(&mut self, server: usize) {
        let seed = self.random_below(u64::MAX);
        let nonce = u128::from(self.random_below(u64::MAX));
        let one = &mut self.servers[server];
        let stored = one.disk.open().expect("an intact disk");
        let mut actions = Vec::new();
        let replica = Replica::new(self.now, self.replica, stored, seed, &mut actions);
        let config = MachineConfig {
            server: identity(server).server,
            nonce,
            endpoint: endpoint(server),
            peer_endpoint: Endpoint::new(format!("server{server}:7171")).expect("an address"),
            timing: self.timing,
            limits: Limits::DEFAULT,
            fence_command: self.fences,
            seed,
        };
        let mut out = Vec::new();
        let replica = replica.expect("a replica");
        let mut machine = ServerMachine::new(self.now, config, replica, actions, &mut out);
        machine.limit_silence(self.silence_us_max.unwrap_or(u64::MAX));
        one.lives += 1;
        let life = one.lives;
        one.life = Some(Life {
            machine,
            writes: VecDeque::new(),
            ticks_at: self.now,
        });
        self.act(server, out);
        self.later(0, Due::Tick { server, life });
    }

    /// Kills a server. Its streams break, and unsynced writes may be lost.
    pub(super) fn kill(&mut self, server: usize) {
        self.servers[server].life = None;
        let unsynced = self.servers[server].disk.unsynced() as u64;
        let kept = self.random_below(unsynced + 1);
        self.servers[server].disk.crash(kept as usize);
        let broken = self.wires.iter().filter(|(_, wire)| wire.server == server);
        for stream in broken.map(|(&stream, _)| stream).collect::<Vec<_>>() {
            self.send_to_client(stream, None);
        }
    }

    /// Drops all messages between this server and the other servers, until `heal`. Clients still reach it.
    pub(super) fn cut(&mut self, server: usize) {
        for other in 0..self.servers.len() {
            self.cuts.extend([(server, other), (other, server)]);
        }
    }

    /// Tells a server that a connected client runs on the server's host.
    pub(super) fn place_on_host(&mut self, client: usize, server: usize) {
        let mut wires = self.wires.iter().rev();
        let wire = wires.find(|(_, it)| (it.client, it.server) == (client, server));
        let (&stream, _) = wire.expect("the client has a stream");
        self.life_mut(server).machine.note_local(stream);
        self.input(server, Input::Tick);
    }

    pub(super) fn heal(&mut self) {
        self.cuts.clear();
    }

    pub(super) fn machine(&self, server: usize) -> &ServerMachine {
        let life = self.servers[server].life.as_ref();
        &life.expect("a running server").machine
    }

    pub(super) fn propose_volumes(
        &mut self,
        call: CallId,
        table: glockwork_proto::wire::VolumeTable,
    ) {
        let (leader, now, mut out) = (self.leader().expect("a leader"), self.now, Vec::new());
        self.life_mut(leader)
            .machine
            .propose_volumes(now, call, table, &mut out);
        self.act(leader, out);
    }

    pub(super) fn set_distrusted(&mut self, host: &str, is_distrusted: bool) {
        let leader = self.leader().expect("a leader");
        let machine = &mut self.life_mut(leader).machine;
        machine.set_distrusted(host.into(), is_distrusted);
    }

    fn life_mut(&mut self, server: usize) -> &mut Life {
        let life = self.servers[server].life.as_mut();
        life.expect("a running server")
    }

    /// Returns the servers that are running.
    pub(super) fn runs(&self) -> impl Iterator<Item = usize> {
        (0..self.servers.len()).filter(|&server| self.servers[server].life.is_some())
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |server: &usize| {
            let (role, term, _) = self.machine(*server).replica().role();
            (role == Role::Leader).then_some(term)
        };
        let leaders = self.runs().filter(|server| leads(server).is_some());
        leaders.max_by_key(|server| leads(server))
    }

    /// Returns a server that runs and does not lead.
    pub(super) fn follower(&self) -> usize {
        let leader = self.leader();
        let mut runs = self.runs();
        runs.find(|&server| Some(server) != leader)
            .expect("another server")
    }

    /// Returns a slot's master according to the leader.
    pub(super) fn master_of(&self, slot: SlotId) -> usize {
        let leader = self.leader().expect("a leader");
        let master = self.machine(leader).state().slot(slot).master;
        master.expect("a master").server.0 as usize - 1
    }

    /// Runs until `what` holds.
    pub(super) fn until(&mut self, name: &str, what: impl Fn(&Self) -> bool) {
        self.until_by(5_000, name, what);
    }

    /// Runs until `what` holds, checking every `micros`.
    pub(super) fn until_by(&mut self, micros: u64, name: &str, what: impl Fn(&Self) -> bool) {
        let until = self.now.plus(PATIENCE_US);
        while !what(self) {
            assert!(self.now < until, "timed out at {:?}: {name}", self.now);
            self.run(micros);
        }
    }

    pub(super) fn until_lease_ends(&mut self, server: usize) {
        self.until("its lease runs out", |world| {
            !world.machine(server).holds_lease(world.now)
        });
    }

    /// Runs until a leader knows all servers that run, and all slots are served and evenly distributed.
    pub(super) fn settle(&mut self) {
        self.until("the cluster settles", |world| {
            let Some(leader) = world.leader() else {
                return false;
            };
            let state = world.machine(leader).state();
            let runs: Vec<u64> = world.runs().map(|server| server as u64 + 1).collect();
            let known: Vec<u64> = state.running().map(|one| one.server.0).collect();
            let served = state.slots().all(|(_, slot)| slot.serving);
            let holds = |server| world.machine(server).holds_lease(world.now);
            let leases = world.runs().all(holds);
            known == runs && served && leases && state.moves_due().is_empty()
        });
    }

    pub(super) fn run(&mut self, micros: u64) {
        let until = self.now.plus(micros);
        while let Some(first) = self.due.first_entry() {
            if first.key().0 > until {
                break;
            }
            let ((at, _), due) = first.remove_entry();
            self.now = at;
            self.handle(due);
        }
        self.now = until;
    }

    /// Returns whether the server is still in its run number `life`.
    fn is_current_life(&self, server: usize, life: u64) -> bool {
        self.servers[server].life.is_some() && self.servers[server].lives == life
    }

    fn handle(&mut self, due: Due) {
        match due {
            Due::Tick { server, life } if self.is_current_life(server, life) => {
                let now = self.now;
                let life = self.life_mut(server);
                if life.ticks_at <= now {
                    life.ticks_at = Tick(u64::MAX);
                    self.ticks += 1;
                    self.input(server, Input::Tick);
                }
            }
            Due::Disk { server, life } if self.is_current_life(server, life) => {
                let write = self.life_mut(server).writes.pop_front();
                let write = write.expect("a pending write");
                let disk = &mut self.servers[server].disk;
                disk.write(&write).expect("an intact disk");
                let number = write.number;
                self.input(server, Input::Persisted { number });
            }
            Due::Input { to, input } if self.servers[to].life.is_some() => self.input(to, input),
            Due::Backup { from, to, message } if self.servers[to].life.is_some() => {
                let (now, mut out) = (self.now, Vec::new());
                self.life_mut(to)
                    .machine
                    .step_backup(now, from, message, &mut out);
                self.after_step(to, out);
            }
            Due::Answered {
                client,
                call,
                answer,
            } => self.with_client(client, |one, world| one.answered(call, answer, world)),
            Due::ToServer { stream, input } => {
                let Wire { server, life, .. } = self.wires[&stream];
                if self.is_current_life(server, life) {
                    self.input(server, input);
                }
            }
            Due::ToClient { stream, message } => {
                let client = self.wires[&stream].client;
                if self.deaf.contains(&client) {
                    return;
                }
                self.with_client(client, |one, world| one.receive(stream, message, world));
            }
            Due::Client { client } => {
                self.with_client(client, |one, world| one.tick(world));
                self.later(20_000, Due::Client { client });
            }
            _ => {}
        }
    }

    pub(super) fn input(&mut self, server: usize, input: Input) {
        let now = self.now;
        let mut out = Vec::new();
        let life = self.servers[server]
            .life
            .as_mut()
            .expect("a running server");
        let terms = JoinTerms {
            lease_us: self.wanted_lease_us,
            pauses: self.silence_us_max.is_some(),
        };
        life.machine.step_on_terms(now, input, terms, &mut out);
        self.after_step(server, out);
    }

    /// Schedules a server's next tick, and carries out its outputs.
    fn after_step(&mut self, server: usize, out: Vec<Output>) {
        let now = self.now;
        let life = self.servers[server]
            .life
            .as_mut()
            .expect("a running server");
        let backup_messages = life.machine.take_backup_messages();
        for &position in life.machine.lazy_replies() {
            let Output::StreamSend {
                message: FromServer::Event { event, .. },
                ..
            } = &out[position]
            else {
                panic!("only a reply can be lazy");
            };
            self.lazy.extend(event.op());
        }
        let due = life.machine.tick_due();
        if due < life.ticks_at {
            life.ticks_at = due;
            let life = self.servers[server].lives;
            self.later(due.since(now), Due::Tick { server, life });
        }
        self.act(server, out);
        self.inquire(server);
        for (to, message) in backup_messages {
            let (from, to) = (identity(server).server, to.0 as usize - 1);
            self.record_messages += u64::from(matches!(message, BackupMessage::Records { .. }));
            if !self.cuts.contains(&(server, to)) && !self.loses_copies {
                self.later(500, Due::Backup { from, to, message });
            }
        }
    }

    /// Passes a leader's inquiry to the servers that it reaches, and their answers back.
    fn inquire(&mut self, leader: usize) -> Option<()> {
        let (inquiry, masters) = self.servers[leader].life.as_mut()?.machine.take_inquiry()?;
        for other in (0..self.servers.len()).filter(|&other| !self.cuts.contains(&(leader, other)))
        {
            let master = identity(other).server;
            if let Some(life) = self.servers[other]
                .life
                .as_mut()
                .filter(|_| masters.contains(&master))
            {
                let needed = life.machine.inquire(self.now, &inquiry);
                self.servers[leader]
                    .life
                    .as_mut()?
                    .machine
                    .inquiry_answered(self.now, master, &needed);
            }
        }
        Some(())
    }

    /// Carries out a server's outputs on the simulated disk and network.
    fn act(&mut self, server: usize, out: Vec<Output>) {
        for output in out {
            self.carry_out(server, output);
        }
    }

    fn carry_out(&mut self, server: usize, output: Output) {
        let life = self.servers[server].lives;
        match output {
            Output::Persist(write) => {
                self.life_mut(server).writes.push_back(*write);
                let micros = 100 + self.random_below(900);
                let busy = self.disk_idle_at(server);
                let at = busy.max(self.now.plus(micros));
                self.at(at, Due::Disk { server, life });
            }
            Output::Send { to, message } => {
                let to = to.0 as usize - 1;
                let lost = self.random_below(100) < self.loss;
                if !lost && !self.cuts.contains(&(server, to)) {
                    let micros = 100 + self.random_below(1_000);
                    let from = identity(server).server;
                    let input = Input::Peer { from, message };
                    self.later(micros, Due::Input { to, input });
                }
            }
            Output::Answer { call, answer } => {
                self.answers.push((call, answer.clone()));
                if let Some(client) = self.calls.remove(&call) {
                    let micros = 100 + self.random_below(1_000);
                    let answered = Due::Answered {
                        client,
                        call,
                        answer,
                    };
                    self.later(micros, answered);
                }
            }
            Output::StreamSend { stream, message } => self.send_to_client(stream, Some(message)),
            Output::StreamEnd { stream, why } => {
                self.send_to_client(stream, Some(FromServer::Refused { why }));
                self.send_to_client(stream, None);
            }
            Output::Fence { session, age, .. } => {
                self.fenced_age = age;
                self.fenced.push(session);
                let reason = || Reason::new("the switch does not answer").expect("a reason");
                let outcome = if self.fences_fail {
                    FenceOutcome::Failed(reason())
                } else {
                    FenceOutcome::Done(Fenced::Command)
                };
                self.input(server, Input::FenceEnded { session, outcome });
            }
            Output::Ordered { order, outcome } => self.ordered.push((order, outcome)),
            Output::Log(notice) => self.notices.push((server, notice)),
        }
    }

    /// Returns when the server's disk completes its last pending write.
    fn disk_idle_at(&self, server: usize) -> Tick {
        let mut disks = self.due.iter().rev().filter_map(|(key, due)| match due {
            Due::Disk { server: one, .. } if *one == server => Some(key.0),
            _ => None,
        });
        disks.next().unwrap_or_default()
    }

    /// Sends a message from the server to the client of a stream. `None` breaks the stream.
    fn send_to_client(&mut self, stream: StreamId, message: Option<FromServer>) {
        let micros = 100 + self.random_below(1_000);
        let wire = self.wires.get_mut(&stream).expect("a stream");
        let at = wire.down.max(self.now.plus(micros));
        wire.down = at;
        self.at(at, Due::ToClient { stream, message });
    }

    /// Adds a client that joins, and returns its number.
    pub(super) fn client(&mut self) -> usize {
        let client = self.clients.len();
        let nonce = u128::from(self.random_below(u64::MAX));
        self.clients.push(Client::new(nonce, client));
        self.later(0, Due::Client { client });
        self.until("a client joins", |world| {
            world.clients[client].session().is_some()
        });
        client
    }

    /// Calls `act` with mutable access to both a client and the world.
    pub(super) fn with_client<T>(
        &mut self,
        client: usize,
        act: impl FnOnce(&mut Client, &mut Self) -> T,
    ) -> T {
        let mut one = std::mem::take(&mut self.clients[client]);
        let result = act(&mut one, self);
        self.clients[client] = one;
        result
    }

    pub(super) fn call(&mut self, client: usize, call: CallId, to: usize, asked: Call) {
        let micros = 100 + self.random_below(1_000);
        self.calls.insert(call, client);
        let input = Input::Call { call, asked };
        self.later(micros, Due::Input { to, input });
    }

    /// Opens a client's stream, if the server runs.
    pub(super) fn open(&mut self, client: usize, server: usize, hello: Hello) -> Option<StreamId> {
        self.servers[server].life.as_ref()?;
        self.sequence += 1;
        let stream = StreamId(self.sequence);
        let up = self.now.plus(100 + self.random_below(1_000));
        let wire = Wire {
            client,
            server,
            life: self.servers[server].lives,
            up,
            down: Tick(0),
        };
        self.wires.insert(stream, wire);
        let input = Input::StreamOpened { stream, hello };
        self.at(up, Due::ToServer { stream, input });
        Some(stream)
    }

    /// Sends a message from the client to the server of a stream.
    pub(super) fn send_to_server(&mut self, stream: StreamId, message: ToServer) {
        let micros = 50 + self.random_below(500);
        let wire = self.wires.get_mut(&stream).expect("a stream");
        let at = wire.up.max(self.now.plus(micros));
        wire.up = at;
        let input = Input::StreamMessage { stream, message };
        self.at(at, Due::ToServer { stream, input });
    }

    /// Counts a server's slots that are in this phase.
    pub(super) fn masters(&self, server: usize, phase: PhaseName) -> usize {
        let masters = self.machine(server).masters();
        masters.filter(|master| master.phase() == phase).count()
    }
}
