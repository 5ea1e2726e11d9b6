//! Applies faults in the cluster simulator (the `World`): starts, kills, stops and resumes processes, and breaks disks,
//! links and streams. A *place* is a simulated host, and a *life* one run of its process, from start to death.

use crate::checkers::Fact;
use crate::process::Device;
use crate::streams::Parcel;
use crate::world::{DiskState, Due};
use crate::{Fault, Gate, Plan, Process, ProcessId, State, World};

impl<P: Process> World<P> {
    /// Schedules a plan's faults relative to the current time.
    pub fn follow(&mut self, plan: &Plan) {
        for (after, fault) in &plan.faults {
            self.later(*after, Due::Fault(fault.clone()));
        }
    }

    /// Applies a fault, or the end of one, at once.
    pub fn inflict(&mut self, fault: &Fault) {
        if let Some(kind) = fault.kind() {
            *self.coverage.faults.entry(kind).or_default() += 1;
        }
        if self.loud {
            println!("{:>12}     fault {fault:?}", self.now.0);
        }
        match fault {
            Fault::Crash(one) => self.kill(*one, State::Dead),
            Fault::PowerOff(one) => self.kill(*one, State::Off),
            Fault::Start(one) if self.place(*one).killed => self.start(*one),
            Fault::Start(_) => {}
            Fault::Stop(one) => self.stop(*one),
            Fault::Resume(one) => self.resume(*one),
            Fault::Shut { links, gate, .. } => {
                for (from, to) in links {
                    self.set_gate(*from, *to, *gate);
                }
            }
            Fault::Open(links) => {
                for (from, to) in links {
                    self.set_gate(*from, *to, Gate::Open);
                }
            }
            Fault::Loss(part) => self.network.loss_per_mille = *part,
            Fault::Double(part) => self.network.double_per_mille = *part,
            Fault::Delay(delay) => self.network.delay = *delay,
            Fault::LinkDelay(from, to, delay) => self.network.set_delay(*from, *to, *delay),
            Fault::Break(one, other) => self.break_streams(*one, *other),
            Fault::DiskFails(one) => self.place_mut(*one).disk.fail(true),
            Fault::DiskBreaks(one) => self.set_disk(*one, DiskState::Broken),
            Fault::DiskHangs(one) => self.set_disk(*one, DiskState::Hangs),
            Fault::DiskWorks(one) => self.set_disk(*one, DiskState::Works),
            Fault::Move(one) => {
                self.kill(*one, State::Dead);
                self.place_mut(*one).moves += 1;
            }
            Fault::DiskSlow(times) => self.disk_slowness = *times,
            Fault::Drift(one) => self.drift(*one),
            Fault::Heal => self.heal(),
        }
    }

    fn set_disk(&mut self, one: ProcessId, state: DiskState) {
        let place = self.place_mut(one);
        if std::mem::replace(&mut place.disk_state, state) == DiskState::Hangs {
            let (waiting, life) = (place.writes.len(), place.life);
            (0..waiting).for_each(|_| self.later(1, Due::Disk(one, life)));
        }
    }

    fn drift(&mut self, one: ProcessId) {
        let (now, clocks) = (self.now, &mut self.clocks);
        let place = &mut self.places[one.0 as usize];
        place.clock.slew(now, clocks);
        // An alarm's true time depends on the clock's rate.
        if let Some(at) = place.alarm.1 {
            self.set_alarm(one, at);
        }
        self.await_expiry(one);
    }

    /// Opens all links, repairs all disks, and runs every process that did not exit by itself.
    pub fn heal(&mut self) {
        self.network.heal();
        self.disk_slowness = 1;
        let ids: Vec<ProcessId> = self.ids().collect();
        for &id in &ids {
            self.place_mut(id).disk.fail(false);
            self.set_disk(id, DiskState::Works);
            self.resume(id);
            if self.place(id).killed {
                self.start(id);
            }
        }
        for &from in &ids {
            for &to in &ids {
                self.release(from, to);
            }
        }
        let first = ProcessId(0);
        self.fact(first, Fact::Healed);
    }

    /// Starts a process unless it is alive. Switches its machine on if necessary.
    pub fn start(&mut self, id: ProcessId) {
        let now = self.now;
        match self.state(id) {
            State::Running | State::Stopped => return,
            State::Dead => {}
            State::Off if self.place(id).life == 0 => {}
            State::Off => {
                let clocks = &mut self.clocks;
                let place = &mut self.places[id.0 as usize];
                place.clock.boot(now, clocks);
            }
        }
        self.place_mut(id).killed = false;
        self.live(id);
        // Peers retransmit what they sent while the machine was off, on streams that it no longer knows.
        for (_, other) in self.streams.of(id) {
            self.unblock(other, id);
        }
    }

    /// Kills a process. With [`State::Dead`] its machine closes its streams; with [`State::Off`] peers get no notice.
    /// Some unsynced writes survive.
    pub fn kill(&mut self, id: ProcessId, state: State) {
        let ended = self.end(id, state);
        let place = self.place_mut(id);
        place.killed |= ended;
    }

    /// Handles a process's own exit.
    pub(crate) fn exit(&mut self, id: ProcessId) {
        self.end(id, State::Dead);
    }

    /// Ends a process, and returns whether one was alive.
    fn end(&mut self, id: ProcessId, state: State) -> bool {
        let place = &mut self.places[id.0 as usize];
        let Some(process) = place.process.take() else {
            return false;
        };
        place.state = state;
        place.known.clear();
        place.inbox.clear();
        place.writes.clear();
        place.alarm.1 = None;
        let kept = self.disks.below(place.disk.unsynced() + 1);
        place.disk.crash(kept);
        if let Some(fact) = process.died() {
            self.fact(id, fact);
        }
        if state == State::Dead {
            for (key, _) in self.streams.of(id) {
                self.put(key, id, Parcel::Close);
            }
        }
        true
    }

    /// Suspends a process.
    pub fn stop(&mut self, id: ProcessId) {
        let place = self.place_mut(id);
        if place.state == State::Running {
            place.state = State::Stopped;
            self.await_expiry(id);
        }
    }

    /// Schedules the expiry of a stopped process's lease, which the process cannot record itself.
    pub(crate) fn await_expiry(&mut self, id: ProcessId) {
        let place = self.place(id);
        let expires = place.process.as_ref().and_then(Process::expires);
        let Some((at, _)) = expires.filter(|_| place.state == State::Stopped) else {
            return;
        };
        let (when, life) = (place.clock.when(self.now, at), place.life);
        self.at(when, Due::Expiry(id, life));
    }

    /// Records the expiry once, unless the process has resumed or its clock has slowed down.
    pub(crate) fn expire(&mut self, id: ProcessId, life: u32) {
        let own = self.clock(id);
        let place = self.place(id);
        if place.state != State::Stopped || place.life != life {
            return;
        }
        match place.process.as_ref().and_then(Process::expires) {
            Some((at, fact)) if at <= own => self.fact(id, fact),
            Some(_) => self.await_expiry(id),
            None => {}
        }
    }

    /// Resumes a process and delivers everything that arrived meanwhile.
    pub fn resume(&mut self, id: ProcessId) {
        let place = self.place_mut(id);
        if place.state != State::Stopped {
            return;
        }
        place.state = State::Running;
        let inbox = std::mem::take(&mut place.inbox);
        for arrival in inbox {
            self.arrive(id, arrival);
        }
    }

    /// Opens or shuts one direction of a link. Opening delivers the held messages in a burst.
    pub fn set_gate(&mut self, from: ProcessId, to: ProcessId, gate: Gate) {
        self.network.set_gate(from, to, gate);
        if gate == Gate::Open {
            self.release(from, to);
        }
    }

    pub(crate) fn release(&mut self, from: ProcessId, to: ProcessId) {
        for message in self.held.remove(&(from, to)).unwrap_or_default() {
            let micros = self.network.delay_us(from, to);
            self.later(micros, Due::Datagram(from, to, message));
        }
        self.unblock(from, to);
    }

    /// Breaks the streams between two processes. Messages in flight are lost. Each end notices when the reset reaches
    /// it.
    pub fn break_streams(&mut self, one: ProcessId, other: ProcessId) {
        for (key, end) in self.streams.of(one) {
            if end == other {
                self.network.traffic.broken += 1;
                self.streams.lose(key);
                self.put(key, one, Parcel::Close);
                self.put(key, other, Parcel::Close);
            }
        }
    }
}
