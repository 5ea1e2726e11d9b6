//! A lock server in the cluster simulator. It feeds simulated messages, timers and disk completions to the real state
//! machine, [`ServerMachine`]. It records changes (*facts*) for the checkers, and can inject a bug (`injected_bug`).

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::call::CallId;
use dlm_core::cluster::{Master, Origin};
use dlm_core::link::{Event, FromServer, Hello};
use dlm_core::recovery::{EvictReason, PhaseName, SlotMaster};
use dlm_core::{Epoch, Limits, LogIndex, ServerId, SessionId, SlotId, Tick};
use dlm_server::machine::JoinTerms;
use dlm_server::machine::{
    Input as MachineInput, MachineConfig, Notice, Output as MachineOutput, ServerMachine, StreamId,
};
use dlm_server::members::Addresses;
use dlm_server::replica::{Config, Replica, Role};
use dlm_server::storage::Identity;
use dlm_server::view::listing::Listing;
use glockwork_proto::internal::backup::BackupMessage;
use glockwork_proto::render;

use super::super::process::Birth;
use super::super::random::Digest;
use super::super::{Input, Output, ProcessId, StreamKey};
use super::coverage::{CoveragePoint, Reply};
use super::disk::{Batch, LogDisk, process_of, server_of};
use super::injected_bug::ServerBug;
use super::relay::Relay;
use super::setup::{In, Out};
use super::{Counters, Hosts, InjectedBug, Message, NewAddresses, Setup, TIMING};
use crate::checkers::Fact;

/// Takes frequent snapshots, so that they coincide with every kind of fault.
const REPLICA: Config = Config {
    snapshot_entries: 48,
    entries_kept: 12,
    ..Config::DEFAULT
};

/// The number of log entries between state comparisons.
const DIGEST_ENTRIES: u64 = 16;

/// The interval at which a server tries to connect to the others.
const GREETING_US: u64 = 200_000;

/// The cost of one unit of [`ServerMachine::work_done`], in nanoseconds.
const UNIT_NS: u64 = 500;

/// In runs where one session has very many locks, all work takes this many times longer. That imitates a session with
/// this many times more locks, without the cost of simulating them.
const LARGE_SCALE: u64 = 16;

/// The pause between two pieces of a listing of all locks, which such runs repeat as extra load.
const LISTING_PAUSE_US: u64 = 30_000;

#[derive(Debug)]
pub struct Server {
    machine: ServerMachine,
    id: ServerId,
    counters: Counters,
    /// The new network addresses of servers that have changed theirs.
    new_addresses: NewAddresses,
    addresses: Addresses,
    relay: Relay,
    hosts: Hosts,
    /// The backup, and the sessions whose copies were in use, at the last tick.
    backup: Option<Master>,
    absent: BTreeSet<SessionId>,
    /// What the last call has asked for.
    terms: JoinTerms,
    greets_at: Tick,
    pub(super) injected_bug: ServerBug,
    streams: BTreeMap<StreamKey, StreamId>,
    /// The reverse of `streams`: the simulator's key for each of the machine's stream IDs, and the stream's session.
    keys: BTreeMap<StreamId, (StreamKey, SessionId)>,
    next_stream: u64,
    /// Pending calls, each with the caller's process, session and call ID.
    calls: BTreeMap<CallId, (ProcessId, u64, CallId)>,
    next_call: u64,
    /// This and the next four fields hold the state as `record_changes` last saw it.
    applied: LogIndex,
    digested: LogIndex,
    /// For each slot (hash partition of the resources), its epoch and whether its master serves requests.
    slots: Vec<(Epoch, bool)>,
    sessions: Vec<SessionId>,
    /// The sessions that are not dead.
    live: Vec<SessionId>,
    /// The Raft term in which this server leads, if `record_changes` last saw it as the leader.
    leads: Option<u64>,
    /// Whether one session of this run has very many locks.
    large: bool,
    /// The units of work of the last step.
    work: u64,
    ticks_at: Tick,
    /// Whether the alarm is set for unfinished work rather than for the next tick.
    has_work_alarm: bool,
    listing: Option<Listing>,
    lists_at: Tick,
}

impl Server {
    pub(super) fn start(
        now: Tick,
        birth: Birth,
        identity: Identity,
        setup: &Setup,
        disk: &mut LogDisk,
        out: &mut Out,
    ) -> Self {
        let disk = disk.0.as_mut().expect("a server has a disk");
        let stored = disk.open().expect("the simulator corrupts no disk");
        let mut actions = Vec::new();
        let replica = Replica::new(now, REPLICA, stored, birth.seed, &mut actions);
        let replica = replica.expect("the configuration is sound");
        let injected_bug = ServerBug::new(setup.injected_bug);
        let endpoint = setup.new_addresses.listen(birth);
        let peers = (0..setup.servers)
            .map(ProcessId)
            .map(|process| (server_of(process), setup.new_addresses.address(process)));
        let config = MachineConfig {
            server: identity.server,
            nonce: injected_bug.nonce(birth),
            endpoint: endpoint.clone(),
            peer_endpoint: endpoint,
            timing: setup.timing,
            limits: Limits::DEFAULT,
            fence_command: false,
            seed: birth.seed,
        };
        let mut outputs = Vec::new();
        let mut machine = ServerMachine::new(now, config, replica, actions, &mut outputs);
        machine.limit_silence(setup.silence_us_max);
        let mut server = Self {
            machine,
            id: identity.server,
            counters: setup.counters.clone(),
            new_addresses: setup.new_addresses.clone(),
            addresses: Addresses::new(peers.collect()),
            relay: Relay::new(birth),
            hosts: setup.hosts,
            backup: None,
            absent: BTreeSet::new(),
            terms: JoinTerms::default(),
            greets_at: now,
            injected_bug,
            streams: BTreeMap::new(),
            keys: BTreeMap::new(),
            next_stream: 1,
            calls: BTreeMap::new(),
            next_call: 1,
            applied: LogIndex(0),
            digested: LogIndex(0),
            slots: vec![(Epoch(0), false); SlotId::all().count()],
            sessions: Vec::new(),
            live: Vec::new(),
            leads: None,
            large: setup.large,
            work: 0,
            ticks_at: now.plus(TIMING.tick_us),
            has_work_alarm: false,
            listing: None,
            lists_at: now,
        };
        server.carry_out_all(outputs, out);
        out.push(Output::WakeAt(now.plus(TIMING.tick_us)));
        server
    }

    #[must_use]
    pub const fn id(&self) -> ServerId {
        self.id
    }

    #[must_use]
    pub const fn machine(&self) -> &ServerMachine {
        &self.machine
    }

    /// Handles one input and sets the next alarm. The machine splits long work into pieces, and `is_behind` while some
    /// remain. The one alarm therefore serves two purposes: it fires at once for the next piece, or else at the next
    /// tick.
    pub(super) fn step(&mut self, now: Tick, input: In, out: &mut Out) {
        let before = self.machine.work_done();
        self.work = 0;
        let is_woken = matches!(input, Input::Wake);
        let resumes = is_woken && std::mem::take(&mut self.has_work_alarm) && now < self.ticks_at;
        let ticks = is_woken && !resumes;
        if resumes {
            self.resume(now, out);
        } else if let Some(input) = self.relay.pass(input, &self.machine, out) {
            let local = self.local_stream(&input);
            for input in self.inputs(now, input, out) {
                self.step_machine(now, input, out);
            }
            if let Some(&stream) = local.and_then(|key| self.streams.get(&key)) {
                self.machine.note_local(stream);
            }
        }
        self.send_backup_messages(now, out);
        if ticks {
            self.count_copies();
        }
        while self.injected_bug.is(InjectedBug::LongStep) && self.machine.is_behind() {
            self.resume(now, out);
        }
        let (ticks_at, due) = (self.ticks_at, self.machine.tick_due());
        self.ticks_at = if ticks { due } else { due.min(ticks_at) };
        if self.machine.is_behind() && !std::mem::replace(&mut self.has_work_alarm, true) {
            out.push(Output::WakeAt(now));
        } else if !self.has_work_alarm && (is_woken || self.ticks_at != ticks_at) {
            out.push(Output::WakeAt(self.ticks_at.max(now)));
        }
        self.work += self.machine.work_done() - before;
        if self.large && is_woken && self.lists_at <= now {
            self.list();
            self.lists_at = now.plus(self.step_us() + LISTING_PAUSE_US);
        }
    }

    /// Returns the stream that an input opens, if it comes from this server's host.
    fn local_stream(&self, input: &In) -> Option<StreamKey> {
        let Input::Opened { stream, .. } = *input else {
            return None;
        };
        (self.hosts.server_beside(stream.opener) == Some(process_of(self.id))).then_some(stream)
    }

    fn send_backup_messages(&mut self, now: Tick, out: &mut Out) {
        for (to, mut message) in self.machine.take_backup_messages() {
            if self.hosts.is_old(process_of(self.id)) || !self.reaches(to) {
                continue;
            }
            if let Some(reply) = self.injected_bug.outgoing_backup(&mut message) {
                self.step_backup(now, to, reply, out);
            }
            let (to, message) = (process_of(to), Message::Backup(message));
            out.push(Output::Datagram { to, message });
        }
    }

    fn step_backup(&mut self, now: Tick, from: ServerId, message: BackupMessage, out: &mut Out) {
        let mut outputs = Vec::new();
        // The encoding is part of what is tested.
        let message = BackupMessage::decode(message.encode()).expect("it was just encoded");
        self.machine.step_backup(now, from, message, &mut outputs);
        self.carry_out_all(outputs, out);
    }

    fn count_copies(&mut self) {
        let state = self.machine.state();
        let before = std::mem::replace(&mut self.absent, self.machine.absent_with_copies());
        for _ in self.absent.difference(&before) {
            self.counters.increment(CoveragePoint::CopyUsed);
        }
        let is_here = |session: &&SessionId| self.machine.link(**session).connected;
        for _ in before.difference(&self.absent).filter(is_here) {
            self.counters.increment(CoveragePoint::BackAfterCopy);
        }
        let chosen = self.machine.backup();
        let backup = state.running().find(|it| Some(it.server) == chosen);
        if let Some(before) = std::mem::replace(&mut self.backup, backup)
            && backup != Some(before)
            && state.running().any(|it| it == before)
            && self.machine.incarnation().is_some()
        {
            self.counters.increment(CoveragePoint::BackupAbandoned);
        }
    }

    /// Returns the simulated CPU time of the last step, in microseconds.
    pub(super) const fn step_us(&self) -> u64 {
        self.work * UNIT_NS * if self.large { LARGE_SCALE } else { 1 } / 1000
    }

    fn resume(&mut self, now: Tick, out: &mut Out) {
        let mut outputs = Vec::new();
        self.machine.resume(now, &mut outputs);
        self.carry_out_all(outputs, out);
    }

    /// Runs one piece of a listing of all locks, and adds its cost to `work`. The lock tables count the accesses too,
    /// and the larger count is charged, so that a listing cannot hide work by reporting too little.
    fn list(&mut self) {
        let machine = &self.machine;
        let touched = || {
            machine
                .masters()
                .map(|it| it.table().touched())
                .sum::<u64>()
        };
        let before = touched();
        if self.injected_bug.is(InjectedBug::LongLook) {
            machine.served().for_each(|it| drop(it.table().view(None)));
        }
        let all = || Listing::of_locks(machine.state().lockspaces().keys().copied().collect());
        let listing = self.listing.get_or_insert_with(all);
        self.work += (listing.step(machine) as u64).max(touched() - before);
        drop(listing.take());
        if listing.is_done() {
            self.listing = None;
            self.counters.increment(CoveragePoint::Listed);
        }
    }

    /// Steps the machine with one input, and carries out its outputs.
    fn step_machine(&mut self, now: Tick, input: MachineInput, out: &mut Out) {
        let mut outputs = Vec::new();
        self.machine
            .step_on_terms(now, input, self.terms, &mut outputs);
        // No simulated disk goes back, so this would retire a sound server.
        assert_eq!(self.machine.replica().rollback(), None);
        self.carry_out_all(outputs, out);
        if let Some((inquiry, masters)) = self.machine.take_inquiry() {
            out.extend(masters.into_iter().map(|master| Output::Datagram {
                to: process_of(master),
                message: Message::Inquiry(inquiry.clone()),
            }));
        }
    }

    /// Translates an input from the world into inputs for the machine.
    #[allow(clippy::too_many_lines, reason = "a line for each kind")]
    fn inputs(&mut self, now: Tick, input: In, out: &mut Out) -> Vec<MachineInput> {
        match input {
            Input::Wake => {
                self.greet(now, out);
                let mut inputs = self
                    .injected_bug
                    .forge_own_renewal(now, &self.machine, self.id);
                inputs.push(MachineInput::Tick);
                inputs
            }
            Input::Datagram {
                from,
                message: Message::Peer(message),
            } => {
                if let Some(answer) = self
                    .injected_bug
                    .forge_peer_renewal(&self.machine, &message)
                {
                    let message = Message::Peer(answer);
                    out.push(Output::Datagram { to: from, message });
                }
                let from = server_of(from);
                let message = Box::new(message);
                vec![MachineInput::Peer { from, message }]
            }
            Input::Datagram {
                from,
                message:
                    Message::Call {
                        of,
                        call,
                        asked,
                        pauses,
                    },
            } => {
                self.terms.pauses = pauses;
                if let Some(answer) = self.injected_bug.forge_keepalive(&self.machine, &asked) {
                    let message = Message::Answer { of, call, answer };
                    out.push(Output::Datagram { to: from, message });
                }
                let ours = CallId(self.next_call);
                self.next_call += 1;
                self.calls.insert(ours, (from, of, call));
                vec![MachineInput::Call { call: ours, asked }]
            }
            Input::Datagram {
                from,
                message: Message::Greeting(identity, at),
            } => {
                self.addresses.greeted(server_of(from), identity, at);
                Vec::new()
            }
            Input::Datagram {
                from,
                message: Message::Inquiry(inquiry),
            } => {
                let message = Message::Needed(self.machine.inquire(now, &inquiry));
                out.push(Output::Datagram { to: from, message });
                Vec::new()
            }
            Input::Datagram {
                from,
                message: Message::Needed(needed),
            } => {
                self.machine.inquiry_answered(now, server_of(from), &needed);
                Vec::new()
            }
            Input::Datagram {
                from,
                message: Message::Backup(message),
            } if !self.hosts.is_old(process_of(self.id)) => {
                match self.injected_bug.incoming_backup(&message) {
                    Some(reply) => {
                        let message = Message::Backup(reply);
                        out.push(Output::Datagram { to: from, message });
                    }
                    None => self.step_backup(now, server_of(from), message, out),
                }
                Vec::new()
            }
            Input::Opened {
                stream,
                message: Message::Hello(hello),
            } => vec![self.opened(stream, hello)],
            Input::Message {
                stream,
                message: Message::Up(message),
            } => {
                let Some(&ours) = self.streams.get(&stream) else {
                    return Vec::new();
                };
                let session = self.keys[&ours].1;
                let messages = self
                    .injected_bug
                    .incoming(session, ours, message)
                    .into_iter();
                let inputs = messages
                    .map(|(stream, message)| MachineInput::StreamMessage { stream, message });
                inputs.collect()
            }
            Input::Closed { stream } => {
                let Some(ours) = self.streams.remove(&stream) else {
                    return Vec::new();
                };
                self.keys.remove(&ours);
                vec![MachineInput::StreamClosed { stream: ours }]
            }
            Input::Written { number } => vec![MachineInput::Persisted { number }],
            Input::Datagram { .. }
            | Input::Opened { .. }
            | Input::Message { .. }
            | Input::Order(_) => Vec::new(),
        }
    }

    /// Returns whether a server listens at one of the addresses that this one would try.
    fn reaches(&self, server: ServerId) -> bool {
        let (members, state) = (self.machine.replica().members(), self.machine.state());
        !self.new_addresses.any()
            || self
                .addresses
                .of(server, members, state)
                .contains(&self.new_addresses.address(process_of(server)))
    }

    /// Sends peers the greeting that opens a connection and tells them this server's address. That is unnecessary until
    /// some server has changed its address.
    fn greet(&mut self, now: Tick, out: &mut Out) {
        if !self.new_addresses.any() || now < self.greets_at {
            return;
        }
        self.greets_at = now.plus(GREETING_US);
        let replica = self.machine.replica();
        for (other, _) in replica.members().iter() {
            if other != self.id && self.reaches(other) {
                let at = self.new_addresses.address(process_of(self.id));
                let message = Message::Greeting(replica.identity().server_identity, at);
                out.push(Output::Datagram {
                    to: process_of(other),
                    message,
                });
            }
        }
    }

    fn opened(&mut self, key: StreamKey, hello: Hello) -> MachineInput {
        let stream = StreamId(self.next_stream);
        self.next_stream += 1;
        self.streams.insert(key, stream);
        self.keys.insert(stream, (key, hello.session));
        self.injected_bug.opened(&hello, stream);
        MachineInput::StreamOpened { stream, hello }
    }

    /// Carries out the machine's outputs.
    fn carry_out_all(&mut self, outputs: Vec<MachineOutput>, out: &mut Out) {
        // Record an entry's facts before sending the messages that it causes.
        self.record_changes(out);
        for output in outputs {
            self.carry_out(output, out);
        }
    }

    fn carry_out(&mut self, output: MachineOutput, out: &mut Out) {
        match output {
            MachineOutput::Persist(write) => out.push(Output::Write {
                number: write.number,
                write: Batch(*write),
            }),
            MachineOutput::Send { to, .. } if !self.reaches(to) => {}
            MachineOutput::Send { to, message } => out.push(Output::Datagram {
                to: process_of(to),
                message: Message::Peer(*message),
            }),
            MachineOutput::Answer { call, answer } => {
                if let Some((to, of, call)) = self.calls.remove(&call) {
                    let message = Message::Answer { of, call, answer };
                    out.push(Output::Datagram { to, message });
                }
            }
            MachineOutput::StreamSend { stream, message } => {
                self.send_to_session(stream, message, out)
            }
            MachineOutput::StreamEnd { stream, why } => {
                let Some((key, _)) = self.keys.remove(&stream) else {
                    return;
                };
                self.streams.remove(&key);
                let message = Message::Down(FromServer::Refused { why });
                out.push(Output::Message {
                    stream: key,
                    message,
                });
                out.push(Output::Close { stream: key });
            }
            // No fence command is configured.
            MachineOutput::Fence { session, .. } => panic!("unexpected fence for {session:?}"),
            // The simulation issues no operator orders.
            MachineOutput::Ordered { order, .. } => panic!("unexpected order {order:?}"),
            MachineOutput::Log(notice) => self.notice(&notice, out),
        }
    }

    /// Sends a message to a session. Notes each reply in the coverage counters, which detect replies that get lost.
    fn send_to_session(&mut self, stream: StreamId, message: FromServer, out: &mut Out) {
        let Some(&(key, session)) = self.keys.get(&stream) else {
            return;
        };
        if let FromServer::Event {
            event, slot: of, ..
        } = &message
        {
            let route = (key, *of);
            match event {
                Event::Done(done) => self.counters.reply_sent(Reply::Op(session, done.op), route),
                Event::ClaimsTaken { slot, epoch } => {
                    let claims = Reply::Claims(session, *slot, *epoch);
                    self.counters.reply_sent(claims, route);
                }
                _ => {}
            }
        }
        let message = self.injected_bug.outgoing(session, message, &self.machine);
        out.push(Output::Message {
            stream: key,
            message: Message::Down(message),
        });
    }

    /// Turns the machine's log messages into coverage counts and facts.
    fn notice(&mut self, notice: &Notice, out: &mut Out) {
        match notice {
            Notice::LeaseRanOut => self.counters.increment(CoveragePoint::ServerLeaseRanOut),
            Notice::Lost { .. } => self.counters.increment(CoveragePoint::ServerBeganAgain),
            Notice::Evicts { why, session, .. } => {
                self.counters.increment(CoveragePoint::Evicted);
                if *why != EvictReason::NoAnswer {
                    let why = format!("{session:?}: {why}");
                    out.push(Output::Fact(Fact::Contradicted {
                        server: self.id,
                        why,
                    }));
                }
            }
            Notice::MessageRefused { from, why } => panic!("from {from:?}: {why}"),
            _ => {}
        }
    }

    /// Records changes of role and cluster state as facts.
    fn record_changes(&mut self, out: &mut Out) {
        let (role, term, _) = self.machine.replica().role();
        let leads = (role == Role::Leader).then_some(term);
        if leads != self.leads {
            let server = self.id;
            out.push(Output::Fact(match leads {
                Some(term) => Fact::Leads { server, term },
                None => Fact::Deposed { server },
            }));
            self.leads = leads;
        }
        let applied = self.machine.state().applied();
        if applied == self.applied {
            return;
        }
        self.applied = applied;
        let known = self.machine.state().sessions().iter();
        let live = known.filter(|(_, one)| one.is_live()).map(|(&id, _)| id);
        for session in std::mem::replace(&mut self.live, live.collect()) {
            if self.live.binary_search(&session).is_err() {
                out.push(Output::Fact(Fact::Declared { session }));
            }
        }
        let sessions: Vec<SessionId> = self.machine.state().sessions().keys().copied().collect();
        let before = std::mem::replace(&mut self.sessions, sessions);
        for session in before {
            if self.sessions.binary_search(&session).is_err() {
                out.push(Output::Fact(Fact::Purged { session }));
            }
        }
        for (number, (slot, at)) in self.machine.state().slots().enumerate() {
            let before = std::mem::replace(&mut self.slots[number], (at.epoch, at.serving));
            let ours = at.master.is_some_and(|master| {
                master.server == self.id && Some(master.incarnation) == self.machine.incarnation()
            });
            if !ours || before == (at.epoch, at.serving) {
                continue;
            }
            let slot_number = slot.number();
            // `Origin::Lost` means that the last master was lost, so this one rebuilds the table from the clients'
            // reports. Otherwise the last master hands its table over, in a planned move.
            if before.0 != at.epoch && at.origin == Origin::Lost {
                out.push(Output::Fact(Fact::Recovered {
                    slot: slot_number,
                    epoch: at.epoch,
                }));
            }
            if at.serving {
                out.push(Output::Fact(Fact::Served { slot: slot_number }));
                if at.origin != Origin::Lost {
                    self.count_planned_move(slot);
                }
            }
        }
        self.digest(out);
    }

    /// Counts the planned move of a slot (a hash partition of the resources) to this server.
    fn count_planned_move(&self, slot: SlotId) {
        self.counters.increment(CoveragePoint::PlannedMove);
        let serves =
            |master: &&SlotMaster| master.slot() == slot && master.phase() == PhaseName::Serving;
        let master = self.machine.masters().find(serves);
        if master.is_some_and(|master| master.table().waiting() > 0) {
            self.counters
                .increment(CoveragePoint::PlannedMoveWithWaiters);
        }
    }

    /// Records a digest of the state every `DIGEST_ENTRIES` entries, because hashing 256 slots costs more than an
    /// entry. A divergence persists, so a later digest finds it. If a step applies several entries, only the last is
    /// seen here.
    fn digest(&mut self, out: &mut Out) {
        if self.applied.0.is_multiple_of(DIGEST_ENTRIES) && self.applied != self.digested {
            self.digested = self.applied;
            let digest = Digest::of_bytes(&render::snapshot(self.machine.state()));
            out.push(Output::Fact(Fact::Applied {
                server: self.id,
                index: self.applied,
                digest,
            }));
        }
    }
}
