//! A model of the lock servers, against which `random.rs` tests one client session. Servers die, slots (shards of the
//! lock resources) move, and streams break.
//!
//! Each slot has one lock table: that of its current *master*, the server that serves it. Each new assignment of the
//! slot starts a new *epoch*. If the master dies, the session reports its locks to the new master. The model keeps the
//! old table, to check these *claims* against it.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use super::super::link::Hello;
use super::*;
use dlm_core::recovery::ClaimedState;

pub(super) type Server = u64;

/// A seeded random number generator (xorshift).
pub(super) struct Rng(pub(super) u64);

impl Rng {
    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % end
    }

    pub(super) fn one_in(&mut self, of: u64) -> bool {
        self.below(of) == 0
    }
}

/// A lock in a table: its granted mode, and the operation that waits on it.
#[derive(Clone, Debug, Default)]
pub(super) struct Held {
    pub(super) granted: Option<Mode>,
    pub(super) wait: Option<(OpId, Mode)>,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) locks: BTreeMap<LockId, Held>,
    /// The epoch in which the table is served.
    epoch: Epoch,
    /// The last answer to each operation since the table was made.
    recorded: BTreeMap<OpId, Event>,
    /// The operations received in each epoch. None may arrive twice.
    seen: BTreeSet<(Epoch, OpId)>,
    /// Operations that arrived before the table was served in their epoch.
    waiting: Vec<(Epoch, OpId, OperationKind)>,
    claims: Vec<Claim>,
}

/// One run of a server, with its state for the session.
#[derive(Debug)]
struct Process {
    incarnation: u64,
    applied: usize,
    last_number: u64,
    /// The unacknowledged events, by sequence number.
    events: VecDeque<(u64, FromServer)>,
    sequence: u64,
    stream: Option<StreamId>,
    generation: u64,
}

pub(super) struct Cluster {
    pub(super) rng: Rng,
    servers: BTreeMap<Server, Process>,
    /// The cluster's log. Each entry assigns one slot to a master.
    log: Vec<SlotPlace>,
    pub(super) tables: BTreeMap<SlotId, Table>,
    next_token: u64,
    next_incarnation: u64,
    pub(super) streams: BTreeMap<StreamId, Server>,
    pub(super) to_server: BTreeMap<StreamId, VecDeque<ToServer>>,
    pub(super) to_client: BTreeMap<StreamId, VecDeque<FromServer>>,
    pub(super) recoveries: u64,
    pub(super) moves: u64,
}

/// The log index of the session's join. The entries of `Cluster::log` follow it.
const JOINED: u64 = 10;

impl Cluster {
    pub(super) fn new(seed: u64, slots: &[SlotId]) -> Self {
        let mut cluster = Self {
            rng: Rng(seed * 2 + 1),
            servers: BTreeMap::new(),
            log: Vec::new(),
            tables: BTreeMap::new(),
            next_token: 1,
            next_incarnation: 100,
            streams: BTreeMap::new(),
            to_server: BTreeMap::new(),
            to_client: BTreeMap::new(),
            recoveries: 0,
            moves: 0,
        };
        for server in 1..=3 {
            cluster.start(server);
        }
        for (number, &slot) in slots.iter().enumerate() {
            cluster.tables.insert(slot, Table::default());
            cluster.assign(slot, number as u64 % 3 + 1, PlaceOrigin::Lost);
        }
        cluster
    }

    fn start(&mut self, server: Server) {
        self.next_incarnation += 1;
        let process = Process {
            incarnation: self.next_incarnation,
            applied: self.log.len(),
            last_number: 0,
            events: VecDeque::new(),
            sequence: 0,
            stream: None,
            generation: 0,
        };
        self.servers.insert(server, process);
    }

    fn current(&self, slot: SlotId) -> Option<&SlotPlace> {
        self.log.iter().rev().find(|place| place.slot == slot)
    }

    /// Appends a log entry that assigns a slot to the server `to`, in the slot's next epoch.
    fn assign(&mut self, slot: SlotId, to: Server, origin: PlaceOrigin) {
        let epoch = self.current(slot).map_or(1, |place| place.epoch.0 + 1);
        let since = LogIndex(JOINED + 1 + self.log.len() as u64);
        self.log.push(SlotPlace {
            slot,
            epoch: Epoch(epoch),
            since,
            origin,
            serving: false,
            master: Some(MasterPlace {
                server: ServerId(to),
                incarnation: Incarnation(self.servers[&to].incarnation),
                endpoint: endpoint(to),
            }),
        });
    }

    fn other_server(&mut self, server: Server) -> Server {
        (server + self.rng.below(2)) % 3 + 1
    }

    /// Replaces a server's process with a new one. The tables of its slots are lost.
    pub(super) fn kill(&mut self, server: Server) {
        let dead = Incarnation(self.servers[&server].incarnation);
        self.break_streams(server);
        self.start(server);
        for slot in self.tables.keys().copied().collect::<Vec<_>>() {
            let place = self.current(slot).expect("a place").clone();
            let master = place.master.expect("a master");
            // A slot is lost if the dead process was its master, or had not yet handed its table over.
            let previous = self.log.iter().rev().filter(|it| it.slot == slot).nth(1);
            let from = previous.and_then(|entry| entry.master.as_ref());
            let was_leaving = place.origin == PlaceOrigin::Planned
                && from.is_some_and(|from| from.incarnation == dead)
                && self.tables[&slot].epoch != place.epoch;
            if master.incarnation == dead || was_leaving {
                self.reassign_lost(slot, server);
            }
        }
    }

    /// Starts a planned move of a slot with its table.
    pub(super) fn move_slot(&mut self, slot: SlotId) {
        let place = self.current(slot).expect("a place").clone();
        if self.tables[&slot].epoch == place.epoch {
            let from = place.master.expect("a master").server.0;
            let to = self.other_server(from);
            self.assign(slot, to, PlaceOrigin::Planned);
            self.moves += 1;
        }
    }

    /// Gives a slot to another server without its table, although its master is alive and may learn of that late.
    pub(super) fn recover_slot(&mut self, slot: SlotId) {
        let place = self.current(slot).expect("a place").clone();
        self.reassign_lost(slot, place.master.expect("a master").server.0);
    }

    fn reassign_lost(&mut self, slot: SlotId, from: Server) {
        let to = self.other_server(from);
        let table = self.tables.get_mut(&slot).expect("a table");
        table.waiting.clear();
        table.claims.clear();
        self.assign(slot, to, PlaceOrigin::Lost);
    }

    /// Makes a server apply the next log entry.
    pub(super) fn apply(&mut self, server: Server) {
        let process = self.servers.get_mut(&server).expect("a server");
        let Some(place) = self.log.get(process.applied) else {
            return;
        };
        process.applied += 1;
        let map = SlotMap {
            index: place.since,
            slots: vec![place.clone()],
        };
        if let Some(stream) = process.stream {
            let queue = self.to_client.get_mut(&stream).expect("a queue");
            queue.push_back(FromServer::Map(map));
        }
        self.hand_over();
    }

    /// Completes each planned move whose log entry both the old and the new master have applied.
    fn hand_over(&mut self) {
        for slot in self.tables.keys().copied().collect::<Vec<_>>() {
            let mut places = self.log.iter().rev().filter(|place| place.slot == slot);
            let (Some(place), Some(before)) = (places.next(), places.next()) else {
                continue;
            };
            let master = |place: &SlotPlace| place.master.as_ref().expect("a master").server.0;
            let (to, from, epoch) = (master(place), master(before), place.epoch);
            let knows = |server: Server| {
                let applied = JOINED + self.servers[&server].applied as u64;
                applied >= place.since.0
            };
            let planned = place.origin == PlaceOrigin::Planned;
            if planned && knows(to) && knows(from) && self.tables[&slot].epoch == before.epoch {
                self.tables.get_mut(&slot).expect("a table").epoch = epoch;
                self.serve_waiting(slot, to);
            }
        }
    }

    fn serve_waiting(&mut self, slot: SlotId, server: Server) {
        let table = self.tables.get_mut(&slot).expect("a table");
        let epoch = table.epoch;
        let waiting = core::mem::take(&mut table.waiting);
        for (sent_in, op, kind) in waiting {
            if sent_in == epoch {
                self.operation(server, op, slot, kind);
            }
        }
    }

    pub(super) fn map_of(&self, applied: usize) -> SlotMap {
        let slots = self.tables.keys().filter_map(|&slot| {
            let mut places = self.log[..applied].iter().rev();
            places.find(|place| place.slot == slot).cloned()
        });
        SlotMap {
            index: LogIndex(JOINED + applied as u64),
            slots: slots.collect(),
        }
    }

    pub(super) fn whole_map(&self) -> SlotMap {
        self.map_of(self.log.len())
    }

    fn break_streams(&mut self, server: Server) {
        let streams = self.streams.iter().filter(|(_, to)| **to == server);
        let broken: Vec<StreamId> = streams.map(|(&id, _)| id).collect();
        for stream in broken {
            self.break_stream(stream);
        }
    }

    /// Breaks a stream. Messages in flight are lost in both directions.
    pub(super) fn break_stream(&mut self, stream: StreamId) {
        self.to_server.remove(&stream);
        self.to_client.remove(&stream);
        if let Some(server) = self.streams.remove(&stream) {
            let process = self.servers.get_mut(&server).expect("a server");
            if process.stream == Some(stream) {
                process.stream = None;
            }
        }
    }

    /// Opens a stream at a server, which sends its welcome and all unacknowledged events.
    pub(super) fn hello(&mut self, server: Server, stream: StreamId, hello: &Hello) {
        let process = &self.servers[&server];
        assert!(hello.generation > process.generation, "generations grow");
        let map = self.map_of(process.applied);
        let process = self.servers.get_mut(&server).expect("a server");
        process.generation = hello.generation;
        process.stream = Some(stream);
        let incarnation = Incarnation(process.incarnation);
        if hello.incarnation == Some(incarnation) {
            process.events.retain(|event| event.0 > hello.after);
        }
        let welcome = Welcome {
            version: 1,
            incarnation,
            last_number: process.last_number,
            map,
        };
        let mut queue = VecDeque::from([FromServer::Welcome(welcome)]);
        queue.extend(process.events.iter().map(|(_, event)| event.clone()));
        self.to_client.insert(stream, queue);
        self.to_server.insert(stream, VecDeque::new());
        self.streams.insert(stream, server);
    }

    fn emit(&mut self, server: Server, slot: SlotId, epoch: Epoch, event: Event) {
        let process = self.servers.get_mut(&server).expect("a server");
        process.sequence += 1;
        let sequence = process.sequence;
        let message = FromServer::Event {
            sequence,
            slot: Some((slot, epoch)),
            event,
        };
        process.events.push_back((sequence, message.clone()));
        if let Some(stream) = process.stream {
            let queue = self.to_client.get_mut(&stream).expect("a queue");
            queue.push_back(message);
        }
    }

    /// Makes the server process the next message of a stream.
    pub(super) fn process_message(&mut self, stream: StreamId) {
        let queue = self.to_server.get_mut(&stream).expect("a queue");
        let Some(message) = queue.pop_front() else {
            return;
        };
        let server = self.streams[&stream];
        let process = self.servers.get_mut(&server).expect("a server");
        if process.stream != Some(stream) {
            return;
        }
        if let ToServer::Acknowledge { sequence } = message {
            return process.events.retain(|event| event.0 > sequence);
        }
        let number = streams::number_of(&message).expect("no second hello");
        if number <= process.last_number {
            return;
        }
        assert_eq!(number, process.last_number + 1, "no gap");
        process.last_number = number;
        match message {
            ToServer::Operation {
                op,
                slot,
                epoch,
                kind,
                ..
            } => self.arrived(server, (slot, epoch), op, kind),
            ToServer::Claims {
                slot,
                epoch,
                claims,
                done,
                ..
            } => self.claimed(server, (slot, epoch), claims, done),
            _ => panic!("not in this model"),
        }
    }

    /// Returns whether a server is the slot's master in this epoch, according to the log entries that it has applied.
    fn masters(&self, server: Server, slot: SlotId, epoch: Epoch) -> bool {
        let applied = self.servers[&server].applied;
        let mut places = self.log[..applied].iter().rev();
        let place = places.find(|place| place.slot == slot);
        place.is_some_and(|place| {
            let master = place.master.as_ref().expect("a master");
            place.epoch == epoch && master.incarnation.0 == self.servers[&server].incarnation
        })
    }

    /// Routes a received operation: refuses it, applies it, or queues it until the table is served in its epoch.
    fn arrived(
        &mut self,
        server: Server,
        (slot, epoch): (SlotId, Epoch),
        op: OpId,
        kind: OperationKind,
    ) {
        if !self.masters(server, slot, epoch) {
            let op = Some(op);
            let known = self.map_of(self.servers[&server].applied);
            let known = known.slots.iter().find(|place| place.slot == slot);
            let known = known.map_or(Epoch(0), |place| place.epoch);
            let event = Event::NotMaster {
                op,
                slot,
                epoch: known,
            };
            self.emit(server, slot, known, event);
            return;
        }
        let table = self.tables.get_mut(&slot).expect("a table");
        assert!(
            table.seen.insert((epoch, op)),
            "{op:?} came twice in {epoch:?}"
        );
        if table.epoch > epoch {
            // The master is stale, so the operation does not affect the slot's real table.
            self.answer_as_stale_master(server, (slot, epoch), op, kind.lock());
        } else if table.epoch == epoch {
            self.operation(server, op, slot, kind);
        } else {
            table.waiting.push((epoch, op, kind));
        }
    }

    /// Answers for a master that does not know yet that it was replaced. It grants every operation in EX.
    fn answer_as_stale_master(
        &mut self,
        server: Server,
        at: (SlotId, Epoch),
        op: OpId,
        lock: LockId,
    ) {
        self.next_token += 1;
        let event = granted(op.0, lock.0, Mode::Ex, self.next_token);
        self.emit(server, at.0, at.1, event);
    }

    fn answer(&mut self, server: Server, slot: SlotId, event: Event) {
        let table = self.tables.get_mut(&slot).expect("a table");
        let epoch = table.epoch;
        let (Event::Done(Done { op, .. }) | Event::Queued { op, .. }) = event else {
            panic!("no answer");
        };
        table.recorded.insert(op, event.clone());
        self.emit(server, slot, epoch, event);
    }

    fn done(
        &mut self,
        (server, slot): (Server, SlotId),
        (op, lock): (OpId, LockId),
        status: Status,
    ) {
        let held = self.tables[&slot].locks.get(&lock);
        let mode = held.and_then(|held| held.granted);
        self.next_token += 1;
        let token = if mode.is_some() { self.next_token } else { 0 };
        self.answer(server, slot, done(op.0, lock.0, status, mode, token));
    }

    /// Applies an operation to the table, or repeats its recorded answer. Chance decides whether a request must wait.
    fn operation(&mut self, server: Server, op: OpId, slot: SlotId, kind: OperationKind) {
        let at = (server, slot);
        let lock = kind.lock();
        if let Some(event) = self.tables[&slot].recorded.get(&op).cloned() {
            let epoch = self.tables[&slot].epoch;
            self.emit(server, slot, epoch, event);
            return;
        }
        let now = self.rng.one_in(2);
        let locks = &mut self.tables.get_mut(&slot).expect("a table").locks;
        match kind {
            OperationKind::Request { mode, flags, .. } => {
                assert!(!locks.contains_key(&lock), "{lock:?} is in use");
                self.request_mode(at, (op, lock), mode, (flags, now));
            }
            OperationKind::Convert { mode, flags, .. } => {
                let held = locks[&lock].granted.expect("a lock that is held");
                let now = now || held.is_down_to(mode);
                self.request_mode(at, (op, lock), mode, (flags, now));
            }
            OperationKind::Unlock { .. } => {
                let Some(held) = locks.remove(&lock) else {
                    let missing = dlm_core::Refusal::NoSuchLock;
                    return self.done(at, (op, lock), Status::Refused(missing));
                };
                for op in held.wait.map(|(op, _)| op).into_iter().chain([op]) {
                    self.done(at, (op, lock), Status::Unlocked);
                }
            }
            OperationKind::Cancel { .. } => {
                let held = locks.get_mut(&lock);
                let Some((wait, _)) = held.and_then(|held| held.wait.take()) else {
                    return self.done(at, (op, lock), Status::NothingToCancel);
                };
                locks.retain(|_, held| held.granted.is_some() || held.wait.is_some());
                self.done(at, (wait, lock), Status::Cancelled);
                self.done(at, (op, lock), Status::CancelDone);
            }
        }
    }

    /// Handles a request or conversion: grants it if `now`, and otherwise queues it or fails the try.
    fn request_mode(
        &mut self,
        (server, slot): (Server, SlotId),
        (op, lock): (OpId, LockId),
        mode: Mode,
        (flags, now): (RequestFlags, bool),
    ) {
        let locks = &mut self.tables.get_mut(&slot).expect("a table").locks;
        if now {
            locks.entry(lock).or_default().granted = Some(mode);
            self.done((server, slot), (op, lock), Status::Granted);
        } else if flags.contains(RequestFlags::NOQUEUE) {
            self.done((server, slot), (op, lock), Status::TryFailed);
        } else {
            locks.entry(lock).or_default().wait = Some((op, mode));
            let serial = op.0;
            self.answer(server, slot, Event::Queued { op, lock, serial });
        }
    }

    /// Grants one waiting operation, if the slot's table is being served.
    pub(super) fn grant(&mut self, slot: SlotId) {
        let place = self.current(slot).expect("a place").clone();
        let server = place.master.expect("a master").server.0;
        let table = self.tables.get_mut(&slot).expect("a table");
        if table.epoch != place.epoch {
            return;
        }
        let mut waiting = table.locks.iter_mut();
        let waits = waiting.find(|(_, held)| held.wait.is_some());
        if let Some((&lock, held)) = waits {
            let (op, mode) = held.wait.take().expect("a waiting operation");
            held.granted = Some(mode);
            self.done((server, slot), (op, lock), Status::Granted);
        }
    }

    /// Collects claims. After the last one, checks them against the old table and builds the new table from them.
    fn claimed(
        &mut self,
        server: Server,
        (slot, epoch): (SlotId, Epoch),
        claims: Vec<Claim>,
        done: bool,
    ) {
        if !self.masters(server, slot, epoch) {
            let op = None;
            return self.emit(server, slot, epoch, Event::NotMaster { op, slot, epoch });
        }
        let table = self.tables.get_mut(&slot).expect("a table");
        if table.epoch > epoch {
            // The master is stale, so the claims do not affect the slot's real table.
            return self.emit(server, slot, epoch, Event::ClaimsTaken { slot, epoch });
        }
        table.claims.extend(claims);
        if !done {
            return;
        }
        let claims = core::mem::take(&mut table.claims);
        let old_locks = core::mem::take(&mut table.locks);
        table.recorded.clear();
        table.epoch = epoch;
        self.recoveries += 1;
        self.emit(server, slot, epoch, Event::ClaimsTaken { slot, epoch });
        let mut named: Vec<(OpId, LockId, Option<Status>)> = Vec::new();
        for claim in &claims {
            let lock = claim.lock;
            let granted = old_locks.get(&lock).and_then(|held| held.granted);
            if let Some(held) = claim.held() {
                let is_covered = granted.is_some_and(|granted| granted.is_down_to(held));
                // The claim may be weaker than the grant: a down-conversion counts even if the old master never saw it.
                assert!(
                    is_covered,
                    "{lock:?} is claimed in {held:?}, granted was {granted:?}"
                );
                assert_ne!(claim.token, Token(0));
            }
            let mut held = Held {
                granted: claim.held(),
                wait: None,
            };
            match claim.stands {
                ClaimedState::Granted { unanswered, .. } => {
                    named.extend(unanswered.map(|op| (op, lock, Some(Status::Granted))));
                }
                ClaimedState::Converting { op, wanted, .. }
                | ClaimedState::Waiting { op, wanted, .. } => {
                    held.wait = Some((op, wanted));
                    named.push((op, lock, None));
                }
                ClaimedState::Unlocked { op, ends } => {
                    let ops = ends.into_iter().chain([op]);
                    named.extend(ops.map(|op| (op, lock, Some(Status::Unlocked))));
                    continue;
                }
            }
            let table = self.tables.get_mut(&slot).expect("a table");
            assert!(
                table.locks.insert(lock, held).is_none(),
                "{lock:?} is claimed twice"
            );
        }
        for (op, lock, status) in named {
            let table = self.tables.get_mut(&slot).expect("a table");
            assert!(
                table.seen.insert((epoch, op)),
                "{op:?} is claimed and came before"
            );
            let serial = op.0;
            match status {
                Some(status) => self.done((server, slot), (op, lock), status),
                None => self.answer(server, slot, Event::Queued { op, lock, serial }),
            }
        }
        self.serve_waiting(slot, server);
    }
}
