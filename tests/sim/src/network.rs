//! The cluster simulator's network: one-way links between processes, which delay, lose and duplicate messages.

use std::collections::BTreeMap;

use dlm_core::Tick;

use crate::{ProcessId, Random};

/// How long messages take, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delay {
    pub least_us: u64,
    /// The upper bound for a message that is not late.
    pub most_us: u64,
    /// The share of messages that are late.
    pub late_per_mille: u64,
    /// The upper bound for a late message.
    pub late_us_max: u64,
}

impl Delay {
    /// Within one site: a fraction of a millisecond, except for a few messages that meet a full queue.
    pub(crate) const SITE: Self = Self {
        least_us: 60,
        most_us: 600,
        late_per_mille: 10,
        late_us_max: 20_000,
    };

    /// A congested network.
    pub const BUSY: Self = Self {
        least_us: 500,
        most_us: 15_000,
        late_per_mille: 100,
        late_us_max: 150_000,
    };

    fn draw(self, random: &mut Random) -> u64 {
        let late = random.per_mille(self.late_per_mille);
        let most = if late { self.late_us_max } else { self.most_us };
        random.between(self.least_us, most.max(self.least_us))
    }
}

/// Whether a link lets anything through.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Gate {
    #[default]
    Open,
    /// Datagrams are lost. Stream messages wait, as if retransmitted. Neither end is notified.
    Cut,
    /// All messages wait, and arrive in a burst when the link opens.
    Stalled,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    pub gate: Gate,
    /// Overrides the network's delay.
    pub delay: Option<Delay>,
    /// Whether a message that fills a packet cuts the link: TCP sends nothing past it.
    pub is_narrow: bool,
}

/// The outcome of sending a datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// One copy arrives after each delay, in microseconds.
    Arrives(Vec<u64>),
    /// It waits for the link to open.
    Waits,
    Lost,
}

/// Counters of network events, for coverage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Datagrams and stream messages that were sent.
    pub sent: u64,
    pub lost: u64,
    /// Datagrams that were duplicated.
    pub doubled: u64,
    /// Messages that waited for a link to open.
    pub held: u64,
    /// Datagrams that overtook another on the same link.
    pub reordered: u64,
    /// Streams that broke.
    pub broken: u64,
}

/// All links.
#[derive(Clone, Debug)]
pub struct Network {
    links: BTreeMap<(ProcessId, ProcessId), Link>,
    /// The delay of links that do not override it.
    pub delay: Delay,
    /// The share of datagrams that are lost.
    pub loss_per_mille: u64,
    /// The share of datagrams that are duplicated.
    pub double_per_mille: u64,
    pub traffic: Traffic,
    random: Random,
    latest: BTreeMap<(ProcessId, ProcessId), Tick>,
}

impl Network {
    /// Creates a network without faults.
    #[must_use]
    pub fn new(random: Random) -> Self {
        Self {
            links: BTreeMap::new(),
            delay: Delay::SITE,
            loss_per_mille: 0,
            double_per_mille: 0,
            traffic: Traffic::default(),
            random,
            latest: BTreeMap::new(),
        }
    }

    #[must_use]
    pub fn link(&self, from: ProcessId, to: ProcessId) -> Link {
        self.links.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Opens or shuts a link in one direction.
    pub fn set_gate(&mut self, from: ProcessId, to: ProcessId, gate: Gate) {
        self.links.entry((from, to)).or_default().gate = gate;
    }

    /// Overrides a link's delay, or resets it with `None`.
    pub(crate) fn set_delay(&mut self, from: ProcessId, to: ProcessId, delay: Option<Delay>) {
        self.links.entry((from, to)).or_default().delay = delay;
    }

    pub(crate) fn make_narrow(&mut self, from: ProcessId, to: ProcessId) {
        self.links.entry((from, to)).or_default().is_narrow = true;
    }

    /// Notes that a message fills a packet.
    pub(crate) fn send_large(&mut self, from: ProcessId, to: ProcessId) {
        if self.link(from, to).is_narrow {
            self.set_gate(from, to, Gate::Cut);
        }
    }

    /// Resets all links. The world releases the waiting messages.
    pub fn heal(&mut self) {
        self.links.clear();
        self.delay = Delay::SITE;
        self.loss_per_mille = 0;
        self.double_per_mille = 0;
    }

    /// Draws the delay of the next message on a link.
    pub fn delay_us(&mut self, from: ProcessId, to: ProcessId) -> u64 {
        let delay = self.link(from, to).delay.unwrap_or(self.delay);
        delay.draw(&mut self.random)
    }

    /// Decides the fate of a datagram sent now.
    pub fn datagram(&mut self, now: Tick, from: ProcessId, to: ProcessId) -> Fate {
        self.traffic.sent += 1;
        let lost = self.random.per_mille(self.loss_per_mille);
        let doubled = self.random.per_mille(self.double_per_mille);
        let first = self.delay_us(from, to);
        match self.link(from, to).gate {
            Gate::Stalled => {
                self.traffic.held += 1;
                return Fate::Waits;
            }
            Gate::Open if !lost => {}
            Gate::Open | Gate::Cut => {
                self.traffic.lost += 1;
                return Fate::Lost;
            }
        }
        let arrives = now.plus(first);
        let latest = self.latest.entry((from, to)).or_default();
        self.traffic.reordered += u64::from(*latest > arrives);
        *latest = arrives.max(*latest);
        let mut delays = vec![first];
        if doubled {
            self.traffic.doubled += 1;
            delays.push(self.delay_us(from, to));
        }
        Fate::Arrives(delays)
    }

    /// Returns whether stream messages get through.
    #[must_use]
    pub fn is_open(&self, from: ProcessId, to: ProcessId) -> bool {
        self.link(from, to).gate == Gate::Open
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ProcessId = ProcessId(0);
    const B: ProcessId = ProcessId(1);

    fn fates(network: &mut Network) -> Vec<Fate> {
        (0..2000)
            .map(|at| network.datagram(Tick(at), A, B))
            .collect()
    }

    #[test]
    fn a_link_is_shut_one_way() {
        let mut network = Network::new(Random::new(1));
        network.set_gate(A, B, Gate::Cut);
        assert!(fates(&mut network).iter().all(|fate| *fate == Fate::Lost));
        assert!(matches!(network.datagram(Tick(0), B, A), Fate::Arrives(_)));
        network.set_gate(A, B, Gate::Stalled);
        assert!(fates(&mut network).iter().all(|fate| *fate == Fate::Waits));
        network.heal();
        let arrives = |fate: &Fate| matches!(fate, Fate::Arrives(_));
        assert!(fates(&mut network).iter().all(arrives));
    }

    #[test]
    fn loss_and_duplication_match_their_rates() {
        let mut network = Network::new(Random::new(2));
        (network.loss_per_mille, network.double_per_mille) = (100, 50);
        let fates = fates(&mut network);
        let lost = fates.iter().filter(|fate| **fate == Fate::Lost).count();
        assert!((140..260).contains(&lost), "{lost}");
        let twice = |fate: &&Fate| matches!(fate, Fate::Arrives(delays) if delays.len() == 2);
        let twice = fates.iter().filter(twice).count();
        assert!((60..150).contains(&twice), "{twice}");
        assert_eq!(network.traffic.lost, lost as u64);
        assert_eq!(network.traffic.doubled, twice as u64);
        assert!(network.traffic.reordered > 0);
    }
}
