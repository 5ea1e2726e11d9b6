//! The core of the cluster simulator: the hosts, virtual time, and the queue of events for the processes. A
//! *life* is one run of a process from start to death, and a *packet* an item on a TCP-like stream. A *fact* is an
//! event that is recorded for the checkers, and an *order* is a test's instruction to a process.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dlm_core::Tick;

use crate::checkers::{Fact, History};
use crate::faults::Coverage;
use crate::network::Fate;
use crate::process::{Birth, Device, InputOf, OutputOf};
use crate::random::Digest;
use crate::streams::{Packet, Streams};
use crate::{Clock, Fault, Input, Network, Output, Process, ProcessId, Purpose, Random, StreamKey};

/// How long a stream may take to be opened before it is given up, in microseconds.
const OPEN_US_MAX: u64 = 2_000_000;

/// The maximum number of events in one run. More indicates an endless loop: a simulated minute of a small cluster has a
/// hundredth as many.
const EVENTS_MAX: u64 = 50_000_000;

/// How far a process may lag behind its work before new input has to wait. A smaller lag disappears in the network's
/// delays, and modelling it would only slow every run.
const BEHIND_US_MAX: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Running,
    /// The process is suspended. Its inputs queue up, and its clock keeps running.
    Stopped,
    /// The process died, and its host refuses streams.
    Dead,
    /// The host is off and does not respond.
    Off,
}

/// A disk's condition, which persists across restarts of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskState {
    Works,
    Broken,
    Hangs,
}

/// A host, with its process, clock and disk.
pub(crate) struct Host<P: Process> {
    pub(crate) setup: P::Setup,
    pub(crate) disk: P::Disk,
    pub(crate) clock: Clock,
    pub(crate) state: State,
    pub(crate) life: u32,
    /// The process was killed rather than exiting, and may be restarted.
    pub(crate) killed: bool,
    pub(crate) process: Option<P>,
    /// Streams that the process knows.
    pub(crate) known: BTreeSet<StreamKey>,
    /// When the CPU finishes the steps so far. The flag is set if that was more than `BEHIND_US_MAX` ahead at the
    /// last step. Arrivals then wait in `inbox`.
    pub(crate) busy: (Tick, bool),
    /// Arrivals queued while the process was suspended or busy.
    pub(crate) inbox: VecDeque<Arrival<P>>,
    /// The alarm's sequence number, and its time by the host's clock. Setting the alarm raises the number, which voids
    /// the event that was scheduled for the previous alarm.
    pub(crate) alarm: (u64, Option<Tick>),
    /// Pending writes.
    pub(crate) writes: VecDeque<(u64, <P::Disk as Device>::Write)>,
    /// When the disk is done with all of them.
    pub(crate) disk_busy: Tick,
    pub(crate) disk_state: DiskState,
    /// How many times its address has changed.
    pub(crate) moves: u32,
}

/// An event that reaches a process, or its host if the process is dead.
pub(crate) enum Arrival<P: Process> {
    /// An input for the process.
    Input(InputOf<P>),
    Packet(StreamKey, Packet<P::Message>),
}

/// A scheduled event. A `u32` numbers the life in which it was scheduled, so that a restart voids the event.
pub(crate) enum Event<P: Process> {
    /// A datagram from the first process arrives at the second.
    Datagram(ProcessId, ProcessId, P::Message),
    /// A packet that this process sent over this stream may have arrived.
    Stream(StreamKey, ProcessId),
    /// The opening of a stream times out.
    OpenTimesOut(StreamKey),
    /// The alarm with this sequence number fires.
    Wake(ProcessId, u32, u64),
    /// A long step is over.
    LongStepEnds(ProcessId, u32),
    /// A write is done.
    Disk(ProcessId, u32),
    /// A suspended process may have reached the time from `Process::expires`.
    Expiry(ProcessId, u32),
    /// The scenario gives an order.
    Order(ProcessId, P::Order),
    /// A fault starts or ends.
    Fault(Fault),
}

pub struct World<P: Process> {
    pub(crate) now: Tick,
    pub(crate) seed: u64,
    pub(crate) hosts: Vec<Host<P>>,
    /// The event queue. Events with the same time are ordered by `sequence`, which counts all scheduled events.
    events: BTreeMap<(Tick, u64), Event<P>>,
    sequence: u64,
    pub network: Network,
    pub(crate) streams: Streams<P::Message>,
    /// Datagrams that wait for a link to open.
    pub(crate) held: BTreeMap<(ProcessId, ProcessId), Vec<P::Message>>,
    /// This and the next two fields supply random numbers: for clocks, for disks, and for the seeds of new processes.
    pub(crate) clocks: Random,
    pub(crate) disks: Random,
    pub(crate) seeds: Random,
    /// The factor by which write times are multiplied.
    pub(crate) disk_slowness: u64,
    trace: Digest,
    /// Whether every input, output and fault is printed.
    pub loud: bool,
    /// The facts recorded so far.
    pub history: History,
    /// The faults injected so far.
    pub coverage: Coverage,
}

impl<P: Process> World<P> {
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            now: Tick(1_000_000),
            seed,
            hosts: Vec::new(),
            events: BTreeMap::new(),
            sequence: 0,
            network: Network::new(Random::of(seed, Purpose::Network)),
            streams: Streams::new(),
            held: BTreeMap::new(),
            clocks: Random::of(seed, Purpose::Clocks),
            disks: Random::of(seed, Purpose::Disks),
            seeds: Random::of(seed, Purpose::Processes),
            disk_slowness: 1,
            trace: Digest::default(),
            loud: false,
            history: History::default(),
            coverage: Coverage::default(),
        }
    }

    /// Adds a host without starting its process.
    pub fn add(&mut self, setup: P::Setup, disk: P::Disk) -> ProcessId {
        let clock = Clock::new(self.now, &mut self.clocks);
        self.hosts.push(Host {
            setup,
            disk,
            clock,
            state: State::Off,
            life: 0,
            killed: false,
            process: None,
            known: BTreeSet::new(),
            busy: (Tick(0), false),
            inbox: VecDeque::new(),
            alarm: (0, None),
            writes: VecDeque::new(),
            disk_busy: Tick(0),
            disk_state: DiskState::Works,
            moves: 0,
        });
        ProcessId(self.hosts.len() as u32 - 1)
    }

    /// Returns world time, which no process can see.
    #[must_use]
    pub const fn now(&self) -> Tick {
        self.now
    }

    /// Returns a digest of every process's inputs and outputs.
    #[must_use]
    pub const fn trace(&self) -> u64 {
        self.trace.0
    }

    pub fn ids(&self) -> impl Iterator<Item = ProcessId> + use<P> {
        (0..self.hosts.len() as u32).map(ProcessId)
    }

    #[must_use]
    pub fn state(&self, id: ProcessId) -> State {
        self.host(id).state
    }

    /// Returns a process, if it is alive.
    #[must_use]
    pub fn process(&self, id: ProcessId) -> Option<&P> {
        self.host(id).process.as_ref()
    }

    /// Reads a process's own clock.
    #[must_use]
    pub fn clock(&self, id: ProcessId) -> Tick {
        self.host(id).clock.read(self.now)
    }

    /// Delivers an order to a process after `micros`.
    pub fn order(&mut self, micros: u64, to: ProcessId, order: P::Order) {
        self.schedule_after(micros, Event::Order(to, order));
    }

    /// Records a fact at the current time.
    pub fn fact(&mut self, by: ProcessId, fact: Fact) {
        self.history.push(self.now, by, fact);
    }

    /// Advances the simulation by `micros`.
    pub fn run(&mut self, micros: u64) {
        let until = self.now.plus(micros);
        while self.handle_next_event(until) {}
        self.now = until;
    }

    /// Handles the next event. Returns false if none is due by `until`.
    fn handle_next_event(&mut self, until: Tick) -> bool {
        let Some(first) = self.events.first_entry() else {
            return false;
        };
        if first.key().0 > until {
            return false;
        }
        let ((at, sequence), event) = first.remove_entry();
        assert!(
            sequence < EVENTS_MAX,
            "seed {}: the run does not end",
            self.seed
        );
        self.now = at;
        match event {
            Event::Datagram(from, to, message) => {
                self.arrive(to, Arrival::Input(Input::Datagram { from, message }));
            }
            Event::Stream(key, from) => self.deliver_packets(key, from),
            Event::OpenTimesOut(key) => self.time_out_open(key),
            Event::Wake(id, life, number) => self.wake(id, life, number),
            Event::LongStepEnds(id, life) => self.end_long_step(id, life),
            Event::Disk(id, life) => self.written(id, life),
            Event::Expiry(id, life) => self.expire(id, life),
            Event::Order(to, order) => self.arrive(to, Arrival::Input(Input::Order(order))),
            Event::Fault(fault) => self.inject(&fault),
        }
        true
    }

    /// Delivers an arrival, or queues it while the process is suspended or busy.
    pub(crate) fn arrive(&mut self, to: ProcessId, arrival: Arrival<P>) {
        let host = self.host_mut(to);
        match (host.state, arrival) {
            (State::Stopped, arrival) => host.inbox.push_back(arrival),
            (State::Running, arrival) if host.busy.1 => host.inbox.push_back(arrival),
            (State::Running, Arrival::Input(input)) => self.step_process(to, input),
            (State::Dead | State::Off, Arrival::Input(_)) => {}
            (_, Arrival::Packet(key, packet)) => self.receive_packet(to, key, packet),
        }
    }

    /// Handles a packet that reached a host that is on.
    fn receive_packet(&mut self, to: ProcessId, stream: StreamKey, packet: Packet<P::Message>) {
        let host = self.host_mut(to);
        let runs = host.state == State::Running;
        let input = match packet {
            Packet::Open(message) if runs => {
                host.known.insert(stream);
                Input::Opened { stream, message }
            }
            Packet::Message(message) if host.known.contains(&stream) => {
                Input::Message { stream, message }
            }
            // The host does not know the stream, so it closes it.
            Packet::Open(_) | Packet::Message(_) => {
                self.send_packet(stream, to, Packet::Close);
                return;
            }
            Packet::Close => {
                let known = host.known.remove(&stream);
                let other = self.streams.other_end(stream, to);
                if !other.is_some_and(|other| self.host(other).known.contains(&stream)) {
                    self.streams.forget(stream);
                }
                if !known {
                    return;
                }
                Input::Closed { stream }
            }
        };
        self.step_process(to, input);
    }

    /// Delivers the packets from one end of a stream that are due.
    fn deliver_packets(&mut self, key: StreamKey, from: ProcessId) {
        while let Some(to) = self.streams.other_end(key, from) {
            // Blocked packets stay queued, as if retransmitted.
            if !self.network.is_open(from, to) || self.state(to) == State::Off {
                self.network.traffic.held += 1;
                return;
            }
            let Some(packet) = self.streams.take(key, from, self.now) else {
                return;
            };
            self.arrive(to, Arrival::Packet(key, packet));
        }
    }

    /// Sends a packet from one end of a stream, and schedules its arrival.
    pub(crate) fn send_packet(
        &mut self,
        key: StreamKey,
        from: ProcessId,
        packet: Packet<P::Message>,
    ) {
        let Some(to) = self.streams.other_end(key, from) else {
            return;
        };
        if matches!(&packet, Packet::Message(message) if P::is_large(message)) {
            self.network.send_large(from, to);
        }
        self.network.traffic.sent += 1;
        let micros = self.network.delay_us(from, to);
        let arrives = self.now.plus(micros);
        if let Some(at) = self.streams.put(key, from, arrives, packet) {
            self.schedule(at, Event::Stream(key, from));
        }
    }

    /// Schedules the delivery of the packets that wait on a link.
    pub(crate) fn resume_packets(&mut self, from: ProcessId, to: ProcessId) {
        for key in self.streams.waiting(from, to) {
            let micros = self.network.delay_us(from, to);
            self.schedule_after(micros, Event::Stream(key, from));
        }
    }

    /// Ends a stream whose opening has not reached the other host in time, and notifies the opener.
    fn time_out_open(&mut self, key: StreamKey) {
        if self.streams.is_opening(key) {
            self.streams.forget(key);
            if self.host_mut(key.opener).known.remove(&key) {
                self.arrive(key.opener, Arrival::Input(Input::Closed { stream: key }));
            }
        }
    }

    fn wake(&mut self, id: ProcessId, life: u32, number: u64) {
        let host = self.host_mut(id);
        let current = host.life == life && host.alarm.0 == number;
        if current && host.alarm.1.take().is_some() {
            self.arrive(id, Arrival::Input(Input::Wake));
        }
    }

    /// Sets the alarm to `at` on the process's clock, assuming its current rate.
    pub(crate) fn set_alarm(&mut self, id: ProcessId, at: Tick) {
        let now = self.now;
        let host = self.host_mut(id);
        host.alarm = (host.alarm.0 + 1, Some(at));
        let (number, life) = (host.alarm.0, host.life);
        let when = host.clock.when(now, at);
        self.schedule(when, Event::Wake(id, life, number));
    }

    /// Completes the oldest pending write. A failed write kills the process.
    fn written(&mut self, id: ProcessId, life: u32) {
        let host = self.host_mut(id);
        if host.life != life || host.disk_state == DiskState::Hangs {
            return;
        }
        let Some((number, write)) = host.writes.pop_front() else {
            return;
        };
        if host.disk_state == DiskState::Broken {
            host.disk.fail(true);
        }
        if host.disk.write(&write) {
            self.arrive(id, Arrival::Input(Input::Written { number }));
        } else {
            self.coverage.died_of_disk += 1;
            self.kill(id, State::Dead);
        }
    }

    /// Steps a process with one input, and carries out its outputs.
    fn step_process(&mut self, id: ProcessId, input: InputOf<P>) {
        let local_time = self.clock(id);
        let now = self.now;
        self.digest_input(id, &input);
        let host = self.host_mut(id);
        let Some(process) = &mut host.process else {
            return;
        };
        let mut out = Vec::new();
        process.step(local_time, input, &mut out);
        let until = host.busy.0.max(now).plus(process.step_us());
        host.busy = (until, until.since(now) > BEHIND_US_MAX);
        if host.busy.1 {
            let life = host.life;
            self.schedule(until, Event::LongStepEnds(id, life));
        }
        self.carry_out_all(id, out);
    }

    /// Delivers the arrivals that queued up during a long step.
    fn end_long_step(&mut self, id: ProcessId, life: u32) {
        let host = self.host_mut(id);
        if host.life == life {
            host.busy.1 = false;
            for arrival in std::mem::take(&mut host.inbox) {
                self.arrive(id, arrival);
            }
        }
    }

    /// Starts a new life of a process.
    pub(crate) fn spawn(&mut self, id: ProcessId) {
        let local_time = self.clock(id);
        let seed = self.seeds.draw();
        let host = self.host_mut(id);
        host.life += 1;
        host.busy = (Tick(0), false);
        host.state = State::Running;
        let life = host.life;
        let birth = Birth {
            id,
            life,
            seed,
            moves: host.moves,
        };
        let mut out = Vec::new();
        let process = P::start(local_time, birth, &host.setup, &mut host.disk, &mut out);
        host.process = Some(process);
        self.carry_out_all(id, out);
    }

    /// Carries out a process's outputs in order, and adds them to the run's digest.
    fn carry_out_all(&mut self, id: ProcessId, out: Vec<OutputOf<P>>) {
        let life = self.host(id).life;
        for output in out {
            // An earlier output may have ended the process.
            if self.host(id).process.is_none() || self.host(id).life != life {
                return;
            }
            let (now, loud) = (self.now.0, self.loud);
            self.trace.add(format_args!("{now} {} {output:?}", id.0));
            if loud {
                println!("{now:>12} {:>3} says {output:?}", id.0);
            }
            self.carry_out(id, life, output);
        }
    }

    fn carry_out(&mut self, id: ProcessId, life: u32, output: OutputOf<P>) {
        match output {
            Output::WakeAt(at) => self.set_alarm(id, at),
            Output::Datagram { to, message } => self.send(id, to, message),
            Output::Open {
                to,
                number,
                message,
            } => {
                let opener = id;
                let key = StreamKey {
                    opener,
                    life,
                    number,
                };
                self.streams.open(key, to);
                self.host_mut(id).known.insert(key);
                self.send_packet(key, id, Packet::Open(message));
                self.schedule_after(OPEN_US_MAX, Event::OpenTimesOut(key));
            }
            Output::Message { stream, message } => {
                if self.host(id).known.contains(&stream) {
                    self.send_packet(stream, id, Packet::Message(message));
                }
            }
            Output::Close { stream } => {
                if self.host_mut(id).known.remove(&stream) {
                    self.send_packet(stream, id, Packet::Close);
                }
            }
            Output::Write { number, write } => {
                let micros = self.disks.between(100, 3_000) * self.disk_slowness;
                let now = self.now;
                let host = self.host_mut(id);
                host.writes.push_back((number, write));
                host.disk_busy = host.disk_busy.max(now.plus(micros));
                let at = host.disk_busy;
                self.schedule(at, Event::Disk(id, life));
            }
            Output::Fact(fact) => self.fact(id, fact),
            Output::Exit => self.exit(id),
        }
    }

    pub(crate) fn send(&mut self, from: ProcessId, to: ProcessId, message: P::Message) {
        if P::is_large(&message) {
            self.network.send_large(from, to);
        }
        match self.network.datagram(self.now, from, to) {
            Fate::Lost => {}
            Fate::Waits => self.held.entry((from, to)).or_default().push(message),
            Fate::Arrives(delays) => {
                for micros in delays {
                    self.schedule_after(micros, Event::Datagram(from, to, message.clone()));
                }
            }
        }
    }

    /// Adds an input to the digest. Message contents were already added when they were sent.
    fn digest_input(&mut self, id: ProcessId, input: &InputOf<P>) {
        let now = self.now.0;
        if self.loud {
            println!("{now:>12} {:>3} hears {input:?}", id.0);
        }
        let (id, trace) = (id.0, &mut self.trace);
        match input {
            Input::Datagram { from, .. } => trace.add(format_args!("{now} {id} from {}", from.0)),
            Input::Opened { stream, .. } | Input::Message { stream, .. } => {
                trace.add(format_args!("{now} {id} over {stream:?}"));
            }
            other => trace.add(format_args!("{now} {id} {other:?}")),
        }
    }

    pub(crate) fn schedule_after(&mut self, micros: u64, event: Event<P>) {
        self.schedule(self.now.plus(micros), event);
    }

    pub(crate) fn schedule(&mut self, at: Tick, event: Event<P>) {
        self.sequence += 1;
        self.events.insert((at, self.sequence), event);
    }

    pub(crate) fn host(&self, id: ProcessId) -> &Host<P> {
        &self.hosts[id.0 as usize]
    }

    pub(crate) fn host_mut(&mut self, id: ProcessId) -> &mut Host<P> {
        &mut self.hosts[id.0 as usize]
    }
}
