//! A minimal client for the tests of the lock server's state machine, and helpers that add such clients to the
//! simulated cluster (`World`). Resources are sharded into *slots*, each with one server as its *master*. If a master
//! is lost, the client *claims* its locks at the next one: it reports them, so that the table can be rebuilt.
//!
//! The client does not handle cases such as a pending `NOQUEUE` up-conversion when a master is lost. Those are tested
//! with the real client.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::call::{Call, CallAnswer, CallId};
use dlm_core::cluster::{ClusterOptions, CommandRefusal, Name, ReplayOrder, Versions};
use dlm_core::link::{
    BulkOperation, Done, Event, FromServer, Hello, OperationKind, PlaceOrigin, SlotMap, SlotPlace,
    StreamRefusal, ToServer,
};
use dlm_core::recovery::{Claim, ClaimedState};
use dlm_core::{Epoch, Incarnation, LockId, LockspaceId, LogIndex, Mode, OpId, Owner};
use dlm_core::{Refusal, RequestFlags, ResourceName, SessionId, SlotId, Status, Tick, Token};

use super::world::{World, endpoint};
use crate::machine::StreamId;

const KEEPALIVE_US: u64 = 1_000_000;
/// The time after which an unanswered call is repeated at the next server.
const CALL_US: u64 = 500_000;

/// The lock id for operations that a test marks as unreadable. No real lock has it.
const UNREADABLE: LockId = LockId(u64::MAX);

/// A lock as the client knows it.
#[derive(Clone, Debug)]
pub(super) struct Lock {
    pub(super) name: ResourceName,
    pub(super) held: Option<Mode>,
    pub(super) token: Token,
    /// The unanswered operation.
    pub(super) pending: Option<(OpId, OperationKind)>,
    /// The position of `pending` in the resource's queue, once the master has reported it.
    pub(super) serial: Option<u64>,
    /// The slot's epoch when `pending` was last sent. The epoch rises with each new master, which needs it again.
    sent: Option<Epoch>,
}

/// The client's connection to one server.
#[derive(Debug, Default)]
struct Link {
    stream: Option<StreamId>,
    welcomed: bool,
    incarnation: Option<Incarnation>,
    /// The number of the last message to the server.
    number: u64,
    /// The sequence number of the last event from the server.
    after: u64,
    /// The numbered messages. A new stream repeats those that the server has not accepted.
    sent: Vec<(u64, ToServer)>,
    retry: Tick,
}

#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) nonce: u128,
    number: usize,
    pub(super) joined: Option<(SessionId, LogIndex)>,
    pub(super) dead: bool,
    /// If set, the client sends no calls or keepalives.
    pub(super) silent: bool,
    /// The task of its next requests.
    pub(super) owner: Owner,
    pub(super) spaces: BTreeMap<Name, LockspaceId>,
    /// Each slot's master, with the log index of the map that named it.
    map: BTreeMap<SlotId, (LogIndex, SlotPlace)>,
    /// The last epoch of each slot for which the client has sent its claims.
    claimed: BTreeMap<SlotId, Epoch>,
    links: BTreeMap<usize, Link>,
    generation: u64,
    ops: u64,
    pub(super) locks: BTreeMap<LockId, Lock>,
    /// The unanswered calls, each with the time at which it is repeated.
    wanted: Vec<(CallId, Call, Tick)>,
    /// The server that gets the next call.
    target: usize,
    calls: u64,
    keepalive: Tick,
    pub(super) answered: Vec<(OpId, Done)>,
    /// The replies to bulk operations, each with the number of locks removed.
    pub(super) purged: Vec<(OpId, u32)>,
    /// Orphans that an operator purged.
    pub(super) lost_orphans: Vec<LockId>,
    /// The blocking callbacks received: the lock, and the mode that another client wants.
    pub(super) blocked: Vec<(LockId, Mode)>,
    pub(super) refusals: Vec<CommandRefusal>,
    /// How many calls were answered with `Done`.
    pub(super) done: u32,
    /// The reasons with which servers ended streams.
    pub(super) ends: Vec<StreamRefusal>,
    /// The replays that the last keepalive assigned.
    pub(super) replays: Vec<ReplayOrder>,
    /// The number of duplicate replies.
    pub(super) twice: u32,
}

pub(super) fn name(text: &str) -> ResourceName {
    ResourceName::new(text.as_bytes()).expect("a name")
}

pub(super) const SPACE: LockspaceId = LockspaceId(1);

impl Client {
    pub(super) fn new(nonce: u128, number: usize) -> Self {
        let mut client = Self {
            nonce,
            number,
            ..Self::default()
        };
        let join = Call::Join {
            nonce,
            name: Name::new(format!("client{number}")).expect("a name"),
            versions: Versions { min: 1, max: 1 },
            attests: None,
        };
        client.ask(join);
        client
    }

    pub(super) fn session(&self) -> Option<SessionId> {
        self.joined.map(|(session, _)| session)
    }

    /// Queues a call, which is retried until it is answered.
    pub(super) fn ask(&mut self, call: Call) {
        self.wanted.push((CallId(0), call, Tick(0)));
    }

    /// Queues the call that opens a lockspace.
    pub(super) fn open(&mut self, name: Name, options: Option<ClusterOptions>) {
        self.ask(Call::OpenLockspace {
            session: self.session().expect("a session"),
            nonce: self.nonce,
            name,
            options,
        });
    }

    fn op(&mut self) -> OpId {
        self.ops += 1;
        OpId(self.ops)
    }

    pub(super) fn lock(&mut self, lock: u64, text: &str, mode: Mode) -> OpId {
        self.lock_with(lock, text, mode, RequestFlags::empty())
    }

    pub(super) fn lock_with(
        &mut self,
        lock: u64,
        text: &str,
        mode: Mode,
        flags: RequestFlags,
    ) -> OpId {
        let lock = LockId(lock);
        let op = self.op();
        let kind = OperationKind::Request {
            lockspace: SPACE,
            lock,
            name: name(text),
            mode,
            flags,
            owner: self.owner,
        };
        let known = Lock {
            name: name(text),
            held: None,
            token: Token(0),
            pending: Some((op, kind)),
            serial: None,
            sent: None,
        };
        self.locks.insert(lock, known);
        op
    }

    fn begin(&mut self, lock: LockId, kind: OperationKind) -> OpId {
        let op = self.op();
        let known = self.locks.get_mut(&lock).expect("a lock");
        assert!(known.pending.is_none(), "one operation at a time");
        known.pending = Some((op, kind));
        (known.sent, known.serial) = (None, None);
        op
    }

    pub(super) fn try_lock(&mut self, lock: u64, text: &str, mode: Mode) -> OpId {
        self.lock_with(lock, text, mode, RequestFlags::NOQUEUE)
    }

    pub(super) fn convert(&mut self, lock: u64, mode: Mode) -> OpId {
        let lock = LockId(lock);
        let kind = OperationKind::Convert {
            lock,
            mode,
            flags: RequestFlags::empty(),
            owner: Owner(0),
            value: None,
        };
        self.begin(lock, kind)
    }

    pub(super) fn unlock(&mut self, lock: u64) -> OpId {
        self.unlock_as(lock, false)
    }

    pub(super) fn unlock_as(&mut self, lock: u64, quiet: bool) -> OpId {
        let lock = LockId(lock);
        let kind = OperationKind::Unlock {
            lock,
            flags: RequestFlags::empty(),
            value: None,
            quiet,
        };
        self.begin(lock, kind)
    }

    /// Sends one operation to every server that has slots. `message` builds it from a message number and an id.
    fn send_to_all(
        &mut self,
        message: impl Fn(u64, OpId) -> ToServer,
        world: &mut World,
    ) -> Vec<OpId> {
        let servers: Vec<usize> = self.links.keys().copied().collect();
        let mut ops = Vec::new();
        for server in servers {
            let op = self.op();
            self.send(server, |number| message(number, op), world);
            ops.push(op);
        }
        ops
    }

    /// Sends an unreadable operation on an unknown lock over every stream.
    pub(super) fn unreadable(&mut self, why: Refusal, world: &mut World) -> Vec<OpId> {
        let message = |number, op| ToServer::Unreadable {
            number,
            op,
            lock: UNREADABLE,
            why,
        };
        self.send_to_all(message, world)
    }

    pub(super) fn answer(&self, op: OpId) -> Option<&Done> {
        let mut answered = self.answered.iter();
        answered.find(|(of, _)| *of == op).map(|(_, done)| done)
    }

    pub(super) fn status(&self, op: OpId) -> Option<Status> {
        self.answer(op).map(|done| done.status)
    }

    /// Breaks all of the client's streams. It then opens new ones.
    pub(super) fn break_streams(&mut self) {
        for link in self.links.values_mut() {
            (link.stream, link.welcomed) = (None, false);
        }
    }

    pub(super) fn tick(&mut self, world: &mut World) {
        if self.silent || self.dead {
            return;
        }
        if let Some((session, _)) = self.joined
            && self.keepalive <= world.now
        {
            self.keepalive = world.now.plus(KEEPALIVE_US);
            let nonce = self.nonce;
            self.ask(Call::KeepAlive { session, nonce });
        }
        self.send_calls(world);
        self.sync(world);
    }

    fn send_calls(&mut self, world: &mut World) {
        for at in 0..self.wanted.len() {
            let (_, call, until) = &self.wanted[at];
            if *until > world.now {
                continue;
            }
            if until.0 > 0 {
                self.target = (self.target + 1) % world.count();
            }
            self.calls += 1;
            let id = CallId(((self.number as u64 + 1) << 32) | self.calls);
            let call = call.clone();
            world.call(self.number, id, self.target, call.clone());
            self.wanted[at] = (id, call, world.now.plus(CALL_US));
        }
    }

    pub(super) fn answered(&mut self, call: CallId, answer: CallAnswer, world: &mut World) {
        let Some(at) = self.wanted.iter().position(|(id, ..)| *id == call) else {
            return;
        };
        if let CallAnswer::NotLeader(leader) = answer {
            let there = (0..world.count()).find(|&server| Some(endpoint(server)) == leader);
            self.target = there.unwrap_or_else(|| (self.target + 1) % world.count());
            self.wanted[at].2 = Tick(0);
            // An immediate retry would leave no time for an election.
            return;
        }
        let (_, asked, _) = self.wanted.remove(at);
        match answer {
            CallAnswer::Joined {
                session, joined, ..
            } => {
                self.joined = Some((session, joined));
                self.keepalive = world.now.plus(KEEPALIVE_US);
                self.ask(Call::Map);
            }
            CallAnswer::Opened { lockspace, .. } => {
                if let Call::OpenLockspace { name, .. } = asked {
                    self.spaces.insert(name, lockspace);
                }
            }
            CallAnswer::Map(map) => self.merge_map(map),
            CallAnswer::Refused(why) => {
                self.dead |= matches!(asked, Call::KeepAlive { .. });
                self.refusals.push(why);
            }
            CallAnswer::Done => self.done += 1,
            CallAnswer::Alive { replays, .. } => self.replays = replays,
            CallAnswer::NotLeader(_) | CallAnswer::Failed => {}
        }
        self.sync(world);
    }

    /// Takes over the slots for which `map` is newer than the client's copy.
    fn merge_map(&mut self, map: SlotMap) {
        for place in map.slots {
            let known = self.map.get(&place.slot).map(|(index, _)| *index);
            if known.is_none_or(|known| known < map.index) {
                self.map.insert(place.slot, (map.index, place));
            }
        }
    }

    /// Handles a server's message. `None` means that the stream broke.
    pub(super) fn receive(
        &mut self,
        stream: StreamId,
        message: Option<FromServer>,
        world: &mut World,
    ) {
        let mut links = self.links.iter_mut();
        let Some((&server, link)) = links.find(|(_, link)| link.stream == Some(stream)) else {
            return;
        };
        match message {
            None => {
                (link.stream, link.welcomed) = (None, false);
                link.retry = world.now.plus(20_000);
            }
            Some(FromServer::Welcome(welcome)) => {
                if link.incarnation != Some(welcome.incarnation) {
                    *link = Link {
                        stream: link.stream,
                        incarnation: Some(welcome.incarnation),
                        ..Link::default()
                    };
                }
                link.welcomed = true;
                link.sent
                    .retain(|(number, _)| *number > welcome.last_number);
                for (_, message) in &link.sent {
                    world.send_to_server(stream, message.clone());
                }
                self.merge_map(welcome.map);
            }
            Some(FromServer::Map(map)) => self.merge_map(map),
            Some(FromServer::Event {
                sequence,
                slot,
                event,
            }) => {
                if sequence <= link.after {
                    return;
                }
                assert_eq!(
                    sequence,
                    link.after + 1,
                    "server {server} left an event out"
                );
                link.after = sequence;
                world.send_to_server(stream, ToServer::Acknowledge { sequence });
                self.handle_event(slot, event);
            }
            Some(FromServer::KeepAliveWanted) => self.keepalive = world.now,
            Some(FromServer::Refused { why }) => self.ends.push(why),
        }
        self.sync(world);
    }

    fn handle_event(&mut self, slot: Option<(SlotId, Epoch)>, event: Event) {
        if let Some((slot, epoch)) = slot
            && self
                .claimed
                .get(&slot)
                .is_some_and(|claimed| epoch < *claimed)
        {
            return;
        }
        match event {
            Event::Done(done) => self.handle_done(done),
            Event::Queued { op, lock, serial } => {
                if let Some(known) = self.locks.get_mut(&lock)
                    && known.pending.as_ref().is_some_and(|(of, _)| *of == op)
                {
                    known.serial = Some(serial);
                }
            }
            Event::Blocking { lock, mode } => self.blocked.push((lock, mode)),
            Event::Purged { op, locks } => self.purged.push((op, locks)),
            Event::OrphanPurged { lock } => {
                self.locks.remove(&lock);
                self.lost_orphans.push(lock);
            }
            Event::Orphaned { .. } | Event::NotMaster { .. } | Event::ClaimsTaken { .. } => {}
        }
    }

    /// Handles the final reply to an operation.
    fn handle_done(&mut self, done: Done) {
        let op = done.op;
        if done.lock == UNREADABLE {
            self.answered.push((op, done));
            return;
        }
        let known = self.locks.get_mut(&done.lock);
        let known = known.filter(|known| known.pending.as_ref().is_some_and(|it| it.0 == op));
        let Some(known) = known else {
            self.twice += 1;
            return;
        };
        known.pending = None;
        known.serial = None;
        known.held = done.mode;
        known.token = done.token;
        if done.mode.is_none() {
            self.locks.remove(&done.lock);
        }
        self.answered.push((op, done));
    }

    fn send(&mut self, server: usize, message: impl FnOnce(u64) -> ToServer, world: &mut World) {
        let link = self.links.get_mut(&server).expect("a link");
        link.number += 1;
        let message = message(link.number);
        link.sent.push((link.number, message.clone()));
        if let Some(stream) = link.stream {
            world.send_to_server(stream, message);
        }
    }

    /// Sends every master the claims and operations that it lacks.
    pub(super) fn sync(&mut self, world: &mut World) {
        let Some((session, joined)) = self.joined else {
            return;
        };
        let masters = self.map.values();
        let masters = masters.filter_map(|(_, place)| place.master.as_ref());
        let servers: BTreeSet<usize> = masters.map(|master| master.server.0 as usize - 1).collect();
        for server in servers {
            self.connect(server, session, world);
        }
        let unsent = self.locks.values().filter_map(|known| {
            let slot = SlotId::of(SPACE, &known.name);
            let epoch = self.map.get(&slot)?.1.epoch;
            let is_sent = known.sent.is_some_and(|sent| sent >= epoch);
            (known.pending.is_some() && !is_sent).then_some(slot)
        });
        let unclaimed = self.map.values().filter(|(_, place)| {
            let claimed = self.claimed.get(&place.slot);
            let claimed = claimed.is_some_and(|known| *known >= place.epoch);
            place.origin == PlaceOrigin::Lost && joined < place.since && !claimed
        });
        let due: BTreeSet<SlotId> = unsent
            .chain(unclaimed.map(|(_, place)| place.slot))
            .collect();
        for slot in due {
            let place = self.map[&slot].1.clone();
            self.sync_slot(&place, joined, world);
        }
    }

    fn connect(&mut self, server: usize, session: SessionId, world: &mut World) {
        let link = self.links.entry(server).or_default();
        if link.stream.is_some() || link.retry > world.now {
            return;
        }
        self.generation += 1;
        let hello = Hello {
            versions: Versions { min: 1, max: 1 },
            session,
            nonce: self.nonce,
            generation: self.generation,
            incarnation: link.incarnation,
            after: link.after,
        };
        link.retry = world.now.plus(20_000);
        link.stream = world.open(self.number, server, hello);
    }

    fn sync_slot(&mut self, place: &SlotPlace, joined: LogIndex, world: &mut World) {
        let Some(master) = &place.master else { return };
        let server = master.server.0 as usize - 1;
        let link = &self.links[&server];
        if !link.welcomed || link.incarnation != Some(master.incarnation) {
            return;
        }
        let (slot, epoch) = (place.slot, place.epoch);
        let claimed = self.claimed.get(&slot).is_some_and(|known| *known >= epoch);
        if place.origin == PlaceOrigin::Lost && joined < place.since && !claimed {
            self.claimed.insert(slot, epoch);
            let claims = self.claims(place);
            let done = true;
            let message = |number| ToServer::Claims {
                number,
                slot,
                epoch,
                claims,
                done,
            };
            self.send(server, message, world);
        }
        for lock in self.locks.keys().copied().collect::<Vec<_>>() {
            let known = self.locks.get_mut(&lock).expect("a lock");
            let is_here = SlotId::of(SPACE, &known.name) == slot;
            if !is_here || known.sent.is_some_and(|sent| sent >= epoch) {
                continue;
            }
            if let Some((op, kind)) = known.pending.clone() {
                known.sent = Some(epoch);
                let message = |number| ToServer::Operation {
                    number,
                    op,
                    slot,
                    epoch,
                    kind,
                };
                self.send(server, message, world);
            }
        }
    }

    /// Builds the claims for a slot. A claimed operation is not resent.
    fn claims(&mut self, place: &SlotPlace) -> Vec<Claim> {
        let mut claims = Vec::new();
        for (&lock, known) in &mut self.locks {
            if SlotId::of(SPACE, &known.name) != place.slot {
                continue;
            }
            let serial = known.serial;
            let stands = match (&known.pending, known.held) {
                (Some((op, OperationKind::Request { mode, flags, .. })), _) => {
                    if flags.contains(RequestFlags::NOQUEUE) || known.sent.is_none() {
                        continue;
                    }
                    let (op, wanted) = (*op, *mode);
                    ClaimedState::Waiting { wanted, op, serial }
                }
                (Some((op, OperationKind::Convert { mode, .. })), Some(held)) => {
                    let (op, wanted) = (*op, *mode);
                    assert!(!held.is_down_to(wanted), "down-conversions are unsupported");
                    ClaimedState::Converting {
                        held,
                        wanted,
                        op,
                        serial,
                        given: None,
                    }
                }
                (Some((op, OperationKind::Unlock { .. })), Some(_)) => ClaimedState::Unlocked {
                    op: *op,
                    ends: None,
                },
                (_, Some(mode)) => ClaimedState::Granted {
                    mode,
                    unanswered: None,
                },
                _ => continue,
            };
            known.sent = Some(place.epoch);
            claims.push(Claim {
                lock,
                lockspace: SPACE,
                name: known.name.clone(),
                owner: Owner(0),
                flags: RequestFlags::empty(),
                stands,
                granted: known.held,
                token: known.token,
                orphan: false,
                uses_values: false,
                value_sequence: 0,
                value: None,
            });
        }
        claims
    }
}

impl World {
    /// Makes a cluster of three, with clients that have the lockspace open.
    pub(super) fn with_clients(seed: u64, clients: usize, options: ClusterOptions) -> Self {
        Self::configured(seed, clients, options, |_| {})
    }

    /// Works like `with_clients`, but lets `configure` change the settings before the servers start.
    pub(super) fn configured(
        seed: u64,
        clients: usize,
        options: ClusterOptions,
        configure: impl FnOnce(&mut Self),
    ) -> Self {
        let mut world = Self::new(seed, &[]);
        configure(&mut world);
        (0..3).for_each(|server| world.start(server));
        world.settle();
        world.open_space(clients, options);
        world
    }

    /// Makes a cluster whose fence command fails, with clients in a lockspace that requires fencing.
    pub(super) fn with_failing_fence(seed: u64, clients: usize) -> Self {
        let options = ClusterOptions {
            fenced: true,
            ..ClusterOptions::default()
        };
        Self::configured(seed, clients, options, |world| {
            (world.fences, world.fences_fail) = (true, true);
        })
    }

    pub(super) fn open_space(&mut self, clients: usize, options: ClusterOptions) {
        for _ in 0..clients {
            let client = self.client();
            let space = Name::new("space").expect("a name");
            self.clients[client].open(space.clone(), Some(options));
            self.until("the lockspace opens", |world| {
                world.clients[client].spaces.get(&space) == Some(&SPACE)
            });
        }
    }

    /// Requests a lock, and runs until it is granted.
    pub(super) fn hold(&mut self, client: usize, lock: u64, text: &str, mode: Mode) -> OpId {
        let op = self.clients[client].lock(lock, text, mode);
        self.until_status(client, op, Status::Granted);
        op
    }

    /// Unlocks, and runs until that is confirmed.
    pub(super) fn release(&mut self, client: usize, lock: u64) {
        let op = self.clients[client].unlock(lock);
        self.until_status(client, op, Status::Unlocked);
    }

    /// Ends a task of the first client, and runs until all servers have answered. Returns the number of answers.
    pub(super) fn end_owner(&mut self, owner: Owner) -> usize {
        let kind = BulkOperation::OwnerEnded { owner };
        let message = |number, op| ToServer::Everywhere { number, op, kind };
        let ops = self.with_client(0, |client, world| client.send_to_all(message, world));
        self.until("all servers have answered", |world| {
            world.clients[0].purged.len() == ops.len()
        });
        ops.len()
    }

    /// Runs until the first client has received `count` blocking callbacks.
    pub(super) fn until_callbacks(&mut self, count: u64) {
        self.until("the holder gets a callback", |world| {
            world.clients[0].blocked.len() as u64 == count
        });
    }

    pub(super) fn until_status(&mut self, client: usize, op: OpId, status: Status) {
        let name = format!("client {client}: {op:?} is {status:?}");
        self.until(&name, |world| world.clients[client].answer(op).is_some());
        assert_eq!(self.clients[client].status(op), Some(status), "{name}");
    }
}
