//! The core of the cluster simulator: the hosts (*places*), virtual time, and the queue of events for the processes. A
//! *life* is one run of a process from start to death, and a *parcel* an item on a TCP-like stream. A *fact* is an
//! event that is recorded for the checkers, and an *order* is a test's instruction to a process.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dlm_core::Tick;

use crate::checkers::{Fact, History};
use crate::faults::Coverage;
use crate::network::Fate;
use crate::process::{Birth, Device, InputOf, OutputOf};
use crate::random::Digest;
use crate::streams::{Parcel, Streams};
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
    /// When the processor finishes the steps so far. The flag is set if that was more than `BEHIND_US_MAX` ahead at the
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
    Told(InputOf<P>),
    Parcel(StreamKey, Parcel<P::Message>),
}

/// A scheduled event. A `u32` numbers the life in which it was scheduled, so that a restart voids the event.
pub(crate) enum Due<P: Process> {
    /// A datagram from the first process arrives at the second.
    Datagram(ProcessId, ProcessId, P::Message),
    /// A parcel that this process sent over this stream may have arrived.
    Stream(StreamKey, ProcessId),
    /// The opening of a stream times out.
    GiveUp(StreamKey),
    /// The alarm with this sequence number fires.
    Wake(ProcessId, u32, u64),
    /// A long step is over.
    Free(ProcessId, u32),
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
    pub(crate) places: Vec<Host<P>>,
    /// The event queue. Events with the same time are ordered by `sequence`, which counts all scheduled events.
    due: BTreeMap<(Tick, u64), Due<P>>,
    sequence: u64,
    pub network: Network,
    pub(crate) streams: Streams<P::Message>,
    /// Datagrams that wait for a link to open.
    pub(crate) held: BTreeMap<(ProcessId, ProcessId), Vec<P::Message>>,
    /// This and the next two fields supply random numbers: for clocks, for disks, and for the seeds of new processes.
    pub(crate) clocks: Random,
    pub(crate) disks: Random,
    pub(crate) lives: Random,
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
            places: Vec::new(),
            due: BTreeMap::new(),
            sequence: 0,
            network: Network::new(Random::of(seed, Purpose::Network)),
            streams: Streams::new(),
            held: BTreeMap::new(),
            clocks: Random::of(seed, Purpose::Clocks),
            disks: Random::of(seed, Purpose::Disks),
            lives: Random::of(seed, Purpose::Processes),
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
        self.places.push(Host {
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
        ProcessId(self.places.len() as u32 - 1)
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
        (0..self.places.len() as u32).map(ProcessId)
    }

    #[must_use]
    pub fn state(&self, id: ProcessId) -> State {
        self.place(id).state
    }

    /// Returns a process, if it is alive.
    #[must_use]
    pub fn process(&self, id: ProcessId) -> Option<&P> {
        self.place(id).process.as_ref()
    }

    /// Reads a process's own clock.
    #[must_use]
    pub fn clock(&self, id: ProcessId) -> Tick {
        self.place(id).clock.read(self.now)
    }

    /// Delivers an order to a process after `micros`.
    pub fn order(&mut self, micros: u64, to: ProcessId, order: P::Order) {
        self.later(micros, Due::Order(to, order));
    }

    /// Records a fact at the current time.
    pub fn fact(&mut self, by: ProcessId, fact: Fact) {
        self.history.push(self.now, by, fact);
    }

    /// Advances the simulation by `micros`.
    pub fn run(&mut self, micros: u64) {
        let until = self.now.plus(micros);
        while self.happen(until) {}
        self.now = until;
    }

    /// Handles the next event. Returns false if none is due by `until`.
    fn happen(&mut self, until: Tick) -> bool {
        let Some(first) = self.due.first_entry() else {
            return false;
        };
        if first.key().0 > until {
            return false;
        }
        let ((at, sequence), due) = first.remove_entry();
        assert!(
            sequence < EVENTS_MAX,
            "seed {}: the run does not end",
            self.seed
        );
        self.now = at;
        match due {
            Due::Datagram(from, to, message) => {
                self.arrive(to, Arrival::Told(Input::Datagram { from, message }));
            }
            Due::Stream(key, from) => self.carry(key, from),
            Due::GiveUp(key) => self.give_up(key),
            Due::Wake(id, life, number) => self.wake(id, life, number),
            Due::Free(id, life) => self.free(id, life),
            Due::Disk(id, life) => self.written(id, life),
            Due::Expiry(id, life) => self.expire(id, life),
            Due::Order(to, order) => self.arrive(to, Arrival::Told(Input::Order(order))),
            Due::Fault(fault) => self.inflict(&fault),
        }
        true
    }

    /// Delivers an arrival, or queues it while the process is suspended or busy.
    pub(crate) fn arrive(&mut self, to: ProcessId, arrival: Arrival<P>) {
        let place = self.place_mut(to);
        match (place.state, arrival) {
            (State::Stopped, arrival) => place.inbox.push_back(arrival),
            (State::Running, arrival) if place.busy.1 => place.inbox.push_back(arrival),
            (State::Running, Arrival::Told(input)) => self.tell(to, input),
            (State::Dead | State::Off, Arrival::Told(_)) => {}
            (_, Arrival::Parcel(key, parcel)) => self.unpack(to, key, parcel),
        }
    }

    /// Handles a parcel that reached a host that is on.
    fn unpack(&mut self, to: ProcessId, stream: StreamKey, parcel: Parcel<P::Message>) {
        let place = self.place_mut(to);
        let runs = place.state == State::Running;
        let input = match parcel {
            Parcel::Open(message) if runs => {
                place.known.insert(stream);
                Input::Opened { stream, message }
            }
            Parcel::Message(message) if place.known.contains(&stream) => {
                Input::Message { stream, message }
            }
            // The host does not know the stream, so it closes it.
            Parcel::Open(_) | Parcel::Message(_) => {
                self.put(stream, to, Parcel::Close);
                return;
            }
            Parcel::Close => {
                let known = place.known.remove(&stream);
                let other = self.streams.other_end(stream, to);
                if !other.is_some_and(|other| self.place(other).known.contains(&stream)) {
                    self.streams.forget(stream);
                }
                if !known {
                    return;
                }
                Input::Closed { stream }
            }
        };
        self.tell(to, input);
    }

    /// Delivers the parcels from one end of a stream that are due.
    fn carry(&mut self, key: StreamKey, from: ProcessId) {
        while let Some(to) = self.streams.other_end(key, from) {
            // Blocked parcels stay queued, as if retransmitted.
            if !self.network.is_open(from, to) || self.state(to) == State::Off {
                self.network.traffic.held += 1;
                return;
            }
            let Some(parcel) = self.streams.take(key, from, self.now) else {
                return;
            };
            self.arrive(to, Arrival::Parcel(key, parcel));
        }
    }

    /// Sends a parcel from one end of a stream, and schedules its arrival.
    pub(crate) fn put(&mut self, key: StreamKey, from: ProcessId, parcel: Parcel<P::Message>) {
        let Some(to) = self.streams.other_end(key, from) else {
            return;
        };
        self.network.traffic.sent += 1;
        let micros = self.network.delay_us(from, to);
        let arrives = self.now.plus(micros);
        if let Some(at) = self.streams.put(key, from, arrives, parcel) {
            self.at(at, Due::Stream(key, from));
        }
    }

    /// Schedules the delivery of the parcels that wait on a link.
    pub(crate) fn unblock(&mut self, from: ProcessId, to: ProcessId) {
        for key in self.streams.waiting(from, to) {
            let micros = self.network.delay_us(from, to);
            self.later(micros, Due::Stream(key, from));
        }
    }

    /// Ends a stream whose opening has not reached the other host in time, and notifies the opener.
    fn give_up(&mut self, key: StreamKey) {
        if self.streams.is_opening(key) {
            self.streams.forget(key);
            if self.place_mut(key.opener).known.remove(&key) {
                self.arrive(key.opener, Arrival::Told(Input::Closed { stream: key }));
            }
        }
    }

    fn wake(&mut self, id: ProcessId, life: u32, number: u64) {
        let place = self.place_mut(id);
        let current = place.life == life && place.alarm.0 == number;
        if current && place.alarm.1.take().is_some() {
            self.arrive(id, Arrival::Told(Input::Wake));
        }
    }

    /// Sets the alarm to `at` on the process's clock, assuming its current rate.
    pub(crate) fn set_alarm(&mut self, id: ProcessId, at: Tick) {
        let now = self.now;
        let place = self.place_mut(id);
        place.alarm = (place.alarm.0 + 1, Some(at));
        let (number, life) = (place.alarm.0, place.life);
        let when = place.clock.when(now, at);
        self.at(when, Due::Wake(id, life, number));
    }

    /// Completes the oldest pending write. A failed write kills the process.
    fn written(&mut self, id: ProcessId, life: u32) {
        let place = self.place_mut(id);
        if place.life != life || place.disk_state == DiskState::Hangs {
            return;
        }
        let Some((number, write)) = place.writes.pop_front() else {
            return;
        };
        if place.disk_state == DiskState::Broken {
            place.disk.fail(true);
        }
        if place.disk.write(&write) {
            self.arrive(id, Arrival::Told(Input::Written { number }));
        } else {
            self.coverage.died_of_disk += 1;
            self.kill(id, State::Dead);
        }
    }

    /// Steps a process with one input, and carries out its outputs.
    fn tell(&mut self, id: ProcessId, input: InputOf<P>) {
        let own = self.clock(id);
        let now = self.now;
        self.note(id, &input);
        let place = self.place_mut(id);
        let Some(process) = &mut place.process else {
            return;
        };
        let mut out = Vec::new();
        process.step(own, input, &mut out);
        let until = place.busy.0.max(now).plus(process.step_us());
        place.busy = (until, until.since(now) > BEHIND_US_MAX);
        if place.busy.1 {
            let life = place.life;
            self.at(until, Due::Free(id, life));
        }
        self.act(id, out);
    }

    /// Delivers the arrivals that queued up during a long step.
    fn free(&mut self, id: ProcessId, life: u32) {
        let place = self.place_mut(id);
        if place.life == life {
            place.busy.1 = false;
            for arrival in std::mem::take(&mut place.inbox) {
                self.arrive(id, arrival);
            }
        }
    }

    /// Starts a new life of a process.
    pub(crate) fn live(&mut self, id: ProcessId) {
        let own = self.clock(id);
        let seed = self.lives.draw();
        let place = self.place_mut(id);
        place.life += 1;
        place.busy = (Tick(0), false);
        place.state = State::Running;
        let life = place.life;
        let birth = Birth {
            id,
            life,
            seed,
            moves: place.moves,
        };
        let mut out = Vec::new();
        let process = P::start(own, birth, &place.setup, &mut place.disk, &mut out);
        place.process = Some(process);
        self.act(id, out);
    }

    /// Carries out a process's outputs in order, and adds them to the run's digest.
    fn act(&mut self, id: ProcessId, out: Vec<OutputOf<P>>) {
        let life = self.place(id).life;
        for output in out {
            // An earlier output may have ended the process.
            if self.place(id).process.is_none() || self.place(id).life != life {
                return;
            }
            let (now, loud) = (self.now.0, self.loud);
            self.trace.add(format_args!("{now} {} {output:?}", id.0));
            if loud {
                println!("{now:>12} {:>3} says {output:?}", id.0);
            }
            self.act_one(id, life, output);
        }
    }

    fn act_one(&mut self, id: ProcessId, life: u32, output: OutputOf<P>) {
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
                self.place_mut(id).known.insert(key);
                self.put(key, id, Parcel::Open(message));
                self.later(OPEN_US_MAX, Due::GiveUp(key));
            }
            Output::Message { stream, message } => {
                if self.place(id).known.contains(&stream) {
                    self.put(stream, id, Parcel::Message(message));
                }
            }
            Output::Close { stream } => {
                if self.place_mut(id).known.remove(&stream) {
                    self.put(stream, id, Parcel::Close);
                }
            }
            Output::Write { number, write } => {
                let micros = self.disks.between(100, 3_000) * self.disk_slowness;
                let now = self.now;
                let place = self.place_mut(id);
                place.writes.push_back((number, write));
                place.disk_busy = place.disk_busy.max(now.plus(micros));
                let at = place.disk_busy;
                self.at(at, Due::Disk(id, life));
            }
            Output::Fact(fact) => self.fact(id, fact),
            Output::Exit => self.exit(id),
        }
    }

    pub(crate) fn send(&mut self, from: ProcessId, to: ProcessId, message: P::Message) {
        match self.network.datagram(self.now, from, to) {
            Fate::Lost => {}
            Fate::Waits => self.held.entry((from, to)).or_default().push(message),
            Fate::Arrives(delays) => {
                for micros in delays {
                    self.later(micros, Due::Datagram(from, to, message.clone()));
                }
            }
        }
    }

    /// Adds an input to the digest. Message contents were already added when they were sent.
    fn note(&mut self, id: ProcessId, input: &InputOf<P>) {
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

    pub(crate) fn later(&mut self, micros: u64, due: Due<P>) {
        self.at(self.now.plus(micros), due);
    }

    pub(crate) fn at(&mut self, at: Tick, due: Due<P>) {
        self.sequence += 1;
        self.due.insert((at, self.sequence), due);
    }

    pub(crate) fn place(&self, id: ProcessId) -> &Host<P> {
        &self.places[id.0 as usize]
    }

    pub(crate) fn place_mut(&mut self, id: ProcessId) -> &mut Host<P> {
        &mut self.places[id.0 as usize]
    }
}
