//! Applies faults in the cluster simulator (the `World`): starts, kills, stops and resumes processes, and breaks disks,
//! links and streams. A *life* is one run of a simulated host's process, from start to death.

use crate::checkers::Fact;
use crate::process::Device;
use crate::streams::Packet;
use crate::world::{Arrival, DiskState, Event};
use crate::{Fault, Gate, Plan, Process, ProcessId, State, World};

impl<P: Process> World<P> {
    /// Schedules a plan's faults relative to the current time.
    pub(crate) fn schedule_plan(&mut self, plan: &Plan) {
        for (after, fault) in &plan.faults {
            self.schedule_after(*after, Event::Fault(fault.clone()));
        }
    }

    /// Applies a fault, or the end of one, at once.
    pub fn inject(&mut self, fault: &Fault) {
        if let Some(kind) = fault.kind() {
            *self.coverage.faults.entry(kind).or_default() += 1;
        }
        if self.loud {
            println!("{:>12}     fault {fault:?}", self.now.0);
        }
        match fault {
            Fault::Crash(one) => self.kill(*one, State::Dead),
            Fault::PowerOff(one) => self.kill(*one, State::Off),
            Fault::Start(one) if self.host(*one).killed => self.start(*one),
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
            Fault::DiskFails(one) => self.host_mut(*one).disk.fail(true),
            Fault::DiskBreaks(one) => self.set_disk(*one, DiskState::Broken),
            Fault::DiskHangs(one) => self.set_disk(*one, DiskState::Hangs),
            Fault::DiskWorks(one) => self.set_disk(*one, DiskState::Works),
            Fault::Move(one) => {
                self.kill(*one, State::Dead);
                self.host_mut(*one).moves += 1;
            }
            Fault::DiskSlow(times) => self.disk_slowness = *times,
            Fault::Drift(one) => self.drift(*one),
            Fault::Heal => self.heal(),
        }
    }

    fn set_disk(&mut self, one: ProcessId, state: DiskState) {
        let host = self.host_mut(one);
        if std::mem::replace(&mut host.disk_state, state) == DiskState::Hangs {
            let (waiting, life) = (host.writes.len(), host.life);
            (0..waiting).for_each(|_| self.schedule_after(1, Event::Disk(one, life)));
        }
    }

    fn drift(&mut self, one: ProcessId) {
        let (now, clocks) = (self.now, &mut self.clocks);
        let host = &mut self.hosts[one.0 as usize];
        host.clock.slew(now, clocks);
        // An alarm's true time depends on the clock's rate.
        if let Some(at) = host.alarm.1 {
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
            self.host_mut(id).disk.fail(false);
            self.set_disk(id, DiskState::Works);
            self.resume(id);
            if self.host(id).killed {
                self.start(id);
            }
        }
        for &from in &ids {
            for &to in &ids {
                self.release_held(from, to);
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
            State::Off if self.host(id).life == 0 => {}
            State::Off => {
                let clocks = &mut self.clocks;
                let host = &mut self.hosts[id.0 as usize];
                host.clock.boot(now, clocks);
            }
        }
        self.host_mut(id).killed = false;
        self.spawn(id);
        // Peers retransmit what they sent while the machine was off, on streams that it no longer knows.
        for (_, other) in self.streams.of(id) {
            self.resume_packets(other, id);
        }
    }

    /// Kills a process. With [`State::Dead`] its machine closes its streams; with [`State::Off`] peers get no notice.
    /// Some unsynced writes survive.
    pub fn kill(&mut self, id: ProcessId, state: State) {
        let ended = self.end(id, state);
        let host = self.host_mut(id);
        host.killed |= ended;
    }

    /// Handles a process's own exit.
    pub(crate) fn exit(&mut self, id: ProcessId) {
        self.end(id, State::Dead);
    }

    /// Ends a process, and returns whether one was alive.
    fn end(&mut self, id: ProcessId, state: State) -> bool {
        let host = &mut self.hosts[id.0 as usize];
        let Some(process) = host.process.take() else {
            return false;
        };
        host.state = state;
        host.known.clear();
        host.inbox.clear();
        host.writes.clear();
        host.alarm.1 = None;
        let kept = self.disks.below(host.disk.unsynced() + 1);
        host.disk.crash(kept);
        if let Some(fact) = process.died() {
            self.fact(id, fact);
        }
        if state == State::Dead {
            for (key, _) in self.streams.of(id) {
                self.send_packet(key, id, Packet::Close);
            }
        }
        true
    }

    /// Suspends a process.
    pub fn stop(&mut self, id: ProcessId) {
        let host = self.host_mut(id);
        if host.state == State::Running {
            host.state = State::Stopped;
            self.await_expiry(id);
        }
    }

    /// Schedules the expiry of a stopped process's lease, which the process cannot record itself.
    pub(crate) fn await_expiry(&mut self, id: ProcessId) {
        let host = self.host(id);
        let expires = host.process.as_ref().and_then(Process::expires);
        let Some((at, _)) = expires.filter(|_| host.state == State::Stopped) else {
            return;
        };
        let (when, life) = (host.clock.when(self.now, at), host.life);
        self.schedule(when, Event::Expiry(id, life));
    }

    /// Records the expiry once, unless the process has resumed or its clock has slowed down.
    pub(crate) fn expire(&mut self, id: ProcessId, life: u32) {
        let local_time = self.clock(id);
        let host = self.host(id);
        if host.state != State::Stopped || host.life != life {
            return;
        }
        match host.process.as_ref().and_then(Process::expires) {
            Some((at, fact)) if at <= local_time => self.fact(id, fact),
            Some(_) => self.await_expiry(id),
            None => {}
        }
    }

    /// Resumes a process and delivers everything that arrived meanwhile.
    pub fn resume(&mut self, id: ProcessId) {
        let host = self.host_mut(id);
        if host.state != State::Stopped {
            return;
        }
        host.state = State::Running;
        let inbox = std::mem::take(&mut host.inbox);
        for arrival in inbox {
            self.arrive(id, arrival);
        }
    }

    /// Opens or shuts one direction of a link. Opening delivers the held messages in a burst.
    pub fn set_gate(&mut self, from: ProcessId, to: ProcessId, gate: Gate) {
        self.network.set_gate(from, to, gate);
        if gate == Gate::Open {
            self.release_held(from, to);
        }
    }

    pub(crate) fn release_held(&mut self, from: ProcessId, to: ProcessId) {
        for message in self.held.remove(&(from, to)).unwrap_or_default() {
            let micros = self.network.delay_us(from, to);
            self.schedule_after(micros, Event::Datagram(from, to, message));
        }
        self.resume_packets(from, to);
    }

    /// Ends the streams between two processes at both ends at once, as their transports do after a long silence.
    pub(crate) fn time_out_streams(&mut self, one: ProcessId, other: ProcessId) {
        for (key, _) in self
            .streams
            .of(one)
            .into_iter()
            .filter(|&(_, end)| end == other)
        {
            self.streams.lose(key);
            for end in [one, other] {
                self.arrive(end, Arrival::Packet(key, Packet::Close));
            }
        }
    }

    /// Breaks the streams between two processes. Messages in flight are lost. Each end notices when the reset reaches
    /// it.
    pub fn break_streams(&mut self, one: ProcessId, other: ProcessId) {
        for (key, end) in self.streams.of(one) {
            if end == other {
                self.network.traffic.broken += 1;
                self.streams.lose(key);
                self.send_packet(key, one, Packet::Close);
                self.send_packet(key, other, Packet::Close);
            }
        }
    }
}
