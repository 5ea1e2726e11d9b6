//! Hosts with one processor each, and the frames in flight between them.
//!
//! The other [`World`](super::super::World) tests faults. This one measures timing when processors are the bottleneck,
//! so it has no random delays, no history, and no fault but the loss of a host. It models queues: **a host does one
//! thing at a time**, and other input waits.
//!
//! A free host handles input in the order of the server's loop: peer messages, then the timer, then as many client
//! frames as its inbox holds. All the resulting output goes out in one frame per connection, so frames grow with the
//! load, as they do over gRPC.

use std::collections::BTreeMap;

use dlm_core::Tick;

use super::super::{Purpose, Random};
use super::client::Client;
use super::cost::{frame_ns, latency_ns};
use super::due::{Agenda, Due};
use super::frame::{About, Frame, Said, Way};
use super::place::{Machine, Part, tick};
use super::server::Server;

/// Nodes are switched on within this time.
const ARRIVAL_NS: u64 = 1_000_000_000;

/// The cluster: servers first, then nodes.
#[derive(Debug)]
pub(super) struct World {
    now_ns: u64,
    places: Vec<Machine>,
    agenda: Agenda,
    pub(super) servers: usize,
    /// Messages that were sent.
    pub(super) sent: BTreeMap<About, u64>,
}

impl World {
    /// Creates a world of freshly started servers.
    pub(super) fn new(servers: usize, seed: u64) -> Self {
        let mut world = Self {
            now_ns: 0,
            places: Vec::new(),
            agenda: Agenda::default(),
            servers,
            sent: BTreeMap::new(),
        };
        let mut random = Random::of(seed, Purpose::Processes);
        for at in 0..servers {
            let mut said = Vec::new();
            let about = (servers, random.draw());
            let server = Server::start(world.now(), at, about, &mut said);
            let place = Machine::new(Part::Server(Box::new(server)), 0);
            world.places.push(place);
            world.send(at, said, 0);
            world.set_alarm(at);
        }
        world
    }

    /// Starts `nodes` more nodes, all within a second.
    pub(super) fn switch_on(&mut self, nodes: usize, seed: u64) {
        let mut random = Random::of(seed, Purpose::Workload);
        let first = self.places.len();
        for at in first..first + nodes {
            let ns = self.now_ns + random.below(ARRIVAL_NS);
            let size = (self.servers, nodes);
            let client = Client::new(tick(ns), at, size, random.draw());
            let place = Machine::new(Part::Client(Box::new(client)), ns);
            self.places.push(place);
            self.set_alarm(at);
        }
    }

    /// Switches a host off without notifying the others.
    pub(super) fn switch_off(&mut self, at: usize) {
        self.places[at].switch_off();
    }

    /// Returns the time on all hosts' clocks.
    pub(super) const fn now(&self) -> Tick {
        tick(self.now_ns)
    }

    /// Returns the running servers with their host indices.
    pub(super) fn all_servers(&self) -> impl Iterator<Item = (usize, &Server)> {
        let places = self.places.iter().enumerate();
        places.filter_map(|(at, place)| match &place.part {
            Part::Server(server) => Some((at, &**server)),
            _ => None,
        })
    }

    /// Returns the leader, if there is one.
    pub(super) fn leader(&self) -> Option<(usize, &Server)> {
        self.all_servers().find(|(_, server)| server.leads())
    }

    pub(super) fn clients(&self) -> impl Iterator<Item = &Client> {
        self.places.iter().filter_map(|place| match &place.part {
            Part::Client(client) => Some(&**client),
            _ => None,
        })
    }

    /// Calls `tell` on every node, and updates its alarm.
    pub(super) fn tell_clients(&mut self, mut tell: impl FnMut(Tick, &mut Client)) {
        for at in 0..self.places.len() {
            if let Part::Client(client) = &mut self.places[at].part {
                tell(tick(self.now_ns), client);
                self.set_alarm(at);
            }
        }
    }

    /// Returns each host's processor time since the last call.
    pub(super) fn take_busy_ns(&mut self) -> Vec<u64> {
        let places = self.places.iter_mut();
        let taken = places.map(|place| std::mem::take(&mut place.busy_ns));
        taken.collect()
    }

    /// Advances the simulation by `ns`.
    pub(super) fn run(&mut self, ns: u64) {
        let until_ns = self.now_ns + ns;
        while let Some((ns, at, due)) = self.agenda.next(until_ns) {
            self.now_ns = ns;
            self.happen(at, due);
        }
        self.now_ns = until_ns;
    }

    fn happen(&mut self, at: usize, due: Due) {
        let now_ns = self.now_ns;
        let place = &mut self.places[at];
        match due {
            Due::Arrives(frame) => place.arrives(frame),
            Due::Written(number) => place.has_written(number),
            Due::Turn => place.turns = false,
            Due::Wake if place.wakes_ns.is_none_or(|wakes| wakes > now_ns) => return,
            Due::Wake => {}
        }
        if place.turns || matches!(place.part, Part::Gone) {
            return;
        }
        if place.free_ns > now_ns {
            place.turns = true;
            return self.agenda.at(place.free_ns, at, Due::Turn);
        }
        self.turn(at);
    }

    /// Lets a host handle its queued input, and sends its output.
    fn turn(&mut self, at: usize) {
        let mut said = Vec::new();
        let done_ns = self.places[at].take(self.now_ns, &mut said);
        let done_ns = self.send(at, said, done_ns);
        let place = &mut self.places[at];
        place.busy_ns += done_ns - self.now_ns;
        place.free_ns = done_ns;
        if place.has_work() {
            place.turns = true;
            self.agenda.at(done_ns, at, Due::Turn);
        }
        self.set_alarm(at);
    }

    /// Groups the outputs into frames and sends them in sequence. Returns when the last one leaves.
    fn send(&mut self, from: usize, said: Vec<Said>, mut ns: u64) -> u64 {
        let mut frames: Vec<(usize, Frame)> = Vec::new();
        let mut ways: BTreeMap<(usize, Way), usize> = BTreeMap::new();
        for one in said {
            match one {
                Said::Write { number, sync } => {
                    let done_ns = self.places[from].write(ns, sync);
                    self.agenda.at(done_ns, from, Due::Written(number));
                }
                Said::Send { to, way, message } => {
                    *self.sent.entry(message.about()).or_default() += 1;
                    let frame = *ways.entry((to, way)).or_insert(frames.len());
                    if frame == frames.len() {
                        let messages = Vec::new();
                        let begun = Frame {
                            from,
                            way,
                            messages,
                        };
                        frames.push((to, begun));
                    }
                    frames[frame].1.messages.push(message);
                }
            }
        }
        for (to, frame) in frames {
            ns += frame_ns(&frame);
            self.agenda
                .at(ns + latency_ns(from, to), to, Due::Arrives(frame));
        }
        ns
    }

    fn set_alarm(&mut self, at: usize) {
        let place = &mut self.places[at];
        let wakes_ns = place.alarm_ns();
        if place.wakes_ns != wakes_ns {
            place.wakes_ns = wakes_ns;
            if let Some(wakes_ns) = wakes_ns {
                self.agenda.at(wakes_ns, at, Due::Wake);
            }
        }
    }
}
