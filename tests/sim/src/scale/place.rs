//! A simulated host: one processor, one disk, and their queues.

use std::collections::VecDeque;

use dlm_core::Tick;
use dlm_server::limits::FRAMES_QUEUED_MAX;

use super::client::Client;
use super::cost::{DISK_NS, LOOK_NS, frame_ns};
use super::frame::{Frame, Said, Way};
use super::server::Server;

/// The hosts' uptime at the start of the simulation.
const BEGIN_US: u64 = 1_000_000;

/// The process on a host.
#[derive(Debug)]
pub(super) enum Part {
    Server(Box<Server>),
    Client(Box<Client>),
    /// The host was switched off without notice.
    Gone,
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) part: Part,
    /// Other servers' frames, then clients'.
    peers: VecDeque<Frame>,
    clients: VecDeque<Frame>,
    written: Vec<u64>,
    /// When its processor is free.
    pub(super) free_ns: u64,
    /// Whether a `Due::Turn` is scheduled.
    pub(super) turns: bool,
    /// When it is woken next.
    pub(super) wakes_ns: Option<u64>,
    /// When the disk finishes its current write, and when it finishes the batch queued behind that.
    disk_ns: (u64, u64),
    written_ns: u64,
    /// Processor time used since the last `World::take_busy_ns`.
    pub(super) busy_ns: u64,
}

impl Machine {
    /// Creates a host whose processor is free from `free_ns`.
    pub(super) const fn new(part: Part, free_ns: u64) -> Self {
        Self {
            part,
            peers: VecDeque::new(),
            clients: VecDeque::new(),
            written: Vec::new(),
            free_ns,
            turns: false,
            wakes_ns: None,
            disk_ns: (0, 0),
            written_ns: 0,
            busy_ns: 0,
        }
    }

    pub(super) fn arrives(&mut self, frame: Frame) {
        match (&self.part, frame.way) {
            (Part::Gone, _) => {}
            (_, Way::Peers) => self.peers.push_back(frame),
            _ => self.clients.push_back(frame),
        }
    }

    pub(super) fn has_written(&mut self, number: u64) {
        self.written.push(number);
    }

    /// Returns whether any input is queued.
    pub(super) fn has_work(&self) -> bool {
        !(self.peers.is_empty() && self.clients.is_empty() && self.written.is_empty())
    }

    /// Handles queued input, appends the outputs to `said`, and returns when the processor finishes.
    pub(super) fn take(&mut self, mut ns: u64, said: &mut Vec<Said>) -> u64 {
        let wakes = self.wakes_ns.is_some_and(|wakes| wakes <= ns);
        match &mut self.part {
            Part::Gone => {}
            Part::Server(server) => {
                for number in self.written.drain(..) {
                    ns += LOOK_NS;
                    server.written(tick(ns), number, said);
                }
                for frame in self.peers.drain(..) {
                    ns += frame_ns(&frame);
                    server.hear(tick(ns), frame, said);
                }
                if wakes {
                    ns += LOOK_NS;
                    server.look(tick(ns), said);
                }
                let some = self.clients.len().min(FRAMES_QUEUED_MAX);
                for frame in self.clients.drain(..some) {
                    ns += frame_ns(&frame);
                    server.hear(tick(ns), frame, said);
                }
            }
            Part::Client(client) => {
                for frame in self.clients.drain(..) {
                    ns += frame_ns(&frame);
                    client.hear(tick(ns), frame, said);
                }
                if wakes {
                    ns += LOOK_NS;
                    ns += client.look(tick(ns), said);
                }
            }
        }
        ns
    }

    /// Queues a write and returns its completion time. Writes that arrive during another are batched, and all complete
    /// in order.
    pub(super) fn write(&mut self, ns: u64, sync: bool) -> u64 {
        if sync {
            let (now, next) = &mut self.disk_ns;
            if *next <= ns {
                *now = ns + DISK_NS;
                *next = *now;
            } else {
                if *now <= ns {
                    *now = *next;
                }
                *next = *now + DISK_NS;
            }
            self.written_ns = *next;
        }
        self.written_ns = self.written_ns.max(ns);
        self.written_ns
    }

    /// Returns the time of the next alarm, but no earlier than the processor is free.
    pub(super) fn alarm_ns(&self) -> Option<u64> {
        let wakes = match &self.part {
            Part::Server(server) => Some(server.tick_at),
            Part::Client(client) => client.wakes(),
            Part::Gone => None,
        };
        let ns = |at: Tick| at.0.saturating_sub(BEGIN_US) * 1000;
        wakes.map(|at| ns(at).max(self.free_ns))
    }

    /// Drops the host's process and queues.
    pub(super) fn switch_off(&mut self) {
        *self = Self::new(Part::Gone, self.free_ns);
    }
}

/// Converts simulation time to the hosts' clock time.
pub(super) const fn tick(ns: u64) -> Tick {
    Tick(BEGIN_US + ns / 1000)
}
