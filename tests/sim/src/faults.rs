//! The faults that the cluster simulator injects, random plans of them drawn from a seed, and their counts.
//!
//! A plan has two phases. The first injects faults of a few kinds chosen by the seed: a run with only clock drift and
//! duplicates reaches states that a run with every fault does not. Then all faults are healed, and the cluster must
//! make progress.

use std::collections::BTreeMap;
use std::fmt;

use crate::{Delay, Gate, ProcessId, Purpose, Random};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A process dies, and its host closes its streams.
    Crash,
    /// A host loses power, and its peers are not notified.
    PowerOff,
    /// A process is suspended.
    Stop,
    /// A link is cut, one way.
    CutOneWay,
    /// A link is cut both ways.
    CutBoth,
    /// All links of a process are cut.
    Isolate,
    /// A link holds all messages and later delivers them in a burst.
    Stall,
    /// Datagrams are lost.
    Loss,
    /// Datagrams are duplicated.
    Double,
    /// The network is slow.
    Slow,
    SlowLink,
    /// Streams break.
    Break,
    /// A write fails, which kills the process.
    DiskFails,
    DiskSlow,
    /// A clock runs at another rate.
    Drift,
    /// A disk fails at every write, also after a restart.
    DiskBreaks,
    /// A disk completes no write.
    DiskHangs,
    /// A server starts again at another address.
    Move,
}

impl Kind {
    /// The kinds that [`Plan::draw`] mixes. The seeds that are kept as tests depend on this list.
    pub(crate) const MIXED: [Self; 15] = [
        Self::Crash,
        Self::PowerOff,
        Self::Stop,
        Self::CutOneWay,
        Self::CutBoth,
        Self::Isolate,
        Self::Stall,
        Self::Loss,
        Self::Double,
        Self::Slow,
        Self::SlowLink,
        Self::Break,
        Self::DiskFails,
        Self::DiskSlow,
        Self::Drift,
    ];
}

/// The start or end of a fault.
#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// A process dies.
    Crash(ProcessId),
    /// A host loses power.
    PowerOff(ProcessId),
    /// A process restarts, if it is dead.
    Start(ProcessId),
    /// A process is suspended.
    Stop(ProcessId),
    /// A suspended process continues.
    Resume(ProcessId),
    /// Links are shut, each one way.
    Shut {
        kind: Kind,
        links: Vec<(ProcessId, ProcessId)>,
        gate: Gate,
    },
    /// Links open again.
    Open(Vec<(ProcessId, ProcessId)>),
    /// Sets the datagram loss rate, per mille.
    Loss(u64),
    /// Sets the datagram duplication rate, per mille.
    Double(u64),
    /// Sets the default message delay.
    Delay(Delay),
    /// Overrides the delay of one link, or resets it with `None`.
    LinkDelay(ProcessId, ProcessId, Option<Delay>),
    /// Streams between two processes break.
    Break(ProcessId, ProcessId),
    /// The next write fails.
    DiskFails(ProcessId),
    /// Every write fails.
    DiskBreaks(ProcessId),
    /// No write completes.
    DiskHangs(ProcessId),
    /// A disk that was broken, or hung, works again.
    DiskWorks(ProcessId),
    /// A process dies, and has another address when it starts again.
    Move(ProcessId),
    /// Multiplies write times by this factor.
    DiskSlow(u64),
    /// A clock has another rate.
    Drift(ProcessId),
    /// Ends all faults.
    Heal,
}

impl Fault {
    /// Returns the fault's kind, or `None` if this is the end of a fault.
    #[must_use]
    pub fn kind(&self) -> Option<Kind> {
        Some(match self {
            Self::Crash(_) => Kind::Crash,
            Self::PowerOff(_) => Kind::PowerOff,
            Self::Stop(_) => Kind::Stop,
            Self::Shut { kind, .. } => *kind,
            Self::Loss(1..) => Kind::Loss,
            Self::Double(1..) => Kind::Double,
            Self::Delay(delay) if *delay != Delay::SITE => Kind::Slow,
            Self::LinkDelay(_, _, Some(_)) => Kind::SlowLink,
            Self::Break(..) => Kind::Break,
            Self::DiskFails(_) => Kind::DiskFails,
            Self::DiskBreaks(_) => Kind::DiskBreaks,
            Self::DiskHangs(_) => Kind::DiskHangs,
            Self::Move(_) => Kind::Move,
            Self::DiskSlow(2..) => Kind::DiskSlow,
            Self::Drift(_) => Kind::Drift,
            _ => return None,
        })
    }
}

/// The parameters for drawing a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    pub servers: Vec<ProcessId>,
    pub clients: Vec<ProcessId>,
    /// How long the first phase takes, in microseconds.
    pub phase_us: u64,
    /// The approximate time from one fault to the next, in microseconds.
    pub pause_us: u64,
    /// The longest duration of a fault, in microseconds. Faults that would outlast the phase end with the healing.
    pub lasts_us_max: u64,
}

/// The faults of one run.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// Each fault with its time from the start, in microseconds.
    pub faults: Vec<(u64, Fault)>,
}

impl Plan {
    /// Draws the plan for a seed.
    #[must_use]
    pub fn draw(seed: u64, faults: &Faults) -> Self {
        let mut random = Random::of(seed, Purpose::Faults);
        let part = random.between(150, 800);
        let mut kinds: Vec<Kind> = Kind::MIXED
            .into_iter()
            .filter(|_| random.per_mille(part))
            .collect();
        if kinds.is_empty() {
            kinds.extend(random.pick(&Kind::MIXED));
        }
        let mut plan = Self { faults: Vec::new() };
        let mut after = random.below(faults.pause_us);
        while after < faults.phase_us {
            if let Some(kind) = random.pick(&kinds) {
                plan.add(kind, after, faults, &mut random);
            }
            after += random.between(1, 2 * faults.pause_us);
        }
        plan.faults.sort_by_key(|(after, _)| *after);
        plan.faults.push((faults.phase_us, Fault::Heal));
        plan
    }

    /// Adds a fault of this kind, and its end.
    fn add(&mut self, kind: Kind, after: u64, faults: &Faults, random: &mut Random) {
        let all: Vec<ProcessId> = faults
            .servers
            .iter()
            .chain(&faults.clients)
            .copied()
            .collect();
        // Prefer servers, whose faults reveal more. Clients store nothing on disk.
        let servers = faults.clients.is_empty() || random.per_mille(650) || kind == Kind::DiskFails;
        let among = if servers {
            &faults.servers
        } else {
            &faults.clients
        };
        let others = |one| all.iter().copied().filter(move |other| *other != one);
        let Some(one) = random.pick(among) else {
            return;
        };
        let Some(other) = random.pick(&others(one).collect::<Vec<_>>()) else {
            return;
        };
        let both = |other| [(one, other), (other, one)];
        let shut = |links, gate| Fault::Shut { kind, links, gate };
        let cut = |links: Vec<_>| shut(links, Gate::Cut);
        let begin = match kind {
            Kind::Crash => Fault::Crash(one),
            Kind::PowerOff => Fault::PowerOff(one),
            Kind::Stop => Fault::Stop(one),
            Kind::CutOneWay if random.per_mille(500) => cut(vec![(one, other)]),
            Kind::CutOneWay => cut(vec![(other, one)]),
            Kind::CutBoth => cut(both(other).to_vec()),
            Kind::Isolate => cut(others(one).flat_map(both).collect()),
            Kind::Stall if random.per_mille(500) => shut(both(other).to_vec(), Gate::Stalled),
            Kind::Stall => shut(vec![(one, other)], Gate::Stalled),
            Kind::Loss => Fault::Loss(random.between(1, 300)),
            Kind::Double => Fault::Double(random.between(1, 300)),
            Kind::Slow => Fault::Delay(Delay::BUSY),
            Kind::SlowLink => Fault::LinkDelay(one, other, Some(Delay::BUSY)),
            Kind::Break => Fault::Break(one, other),
            Kind::DiskFails => Fault::DiskFails(one),
            Kind::DiskSlow => Fault::DiskSlow(random.between(2, 30)),
            Kind::Drift => Fault::Drift(one),
            Kind::DiskBreaks | Kind::DiskHangs | Kind::Move => {
                unreachable!("this kind is not in Kind::MIXED")
            }
        };
        if !matches!(kind, Kind::Break | Kind::Drift) {
            // Vary the scale, so that short faults are as common as long ones.
            let most = faults.lasts_us_max >> random.below(6);
            let end = after + random.between(1, most.max(1));
            if end < faults.phase_us {
                self.faults.push((end, end_of(&begin)));
            }
        }
        self.faults.push((after, begin));
    }
}

/// Returns the event that ends a fault.
fn end_of(begin: &Fault) -> Fault {
    match begin {
        Fault::Crash(one) | Fault::PowerOff(one) | Fault::DiskFails(one) => Fault::Start(*one),
        Fault::Stop(one) => Fault::Resume(*one),
        Fault::Shut { links, .. } => Fault::Open(links.clone()),
        Fault::Loss(_) => Fault::Loss(0),
        Fault::Double(_) => Fault::Double(0),
        Fault::LinkDelay(from, to, _) => Fault::LinkDelay(*from, *to, None),
        Fault::DiskSlow(_) => Fault::DiskSlow(1),
        _ => Fault::Delay(Delay::SITE),
    }
}

/// Counts of the injected faults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// How many faults of each kind there were.
    pub faults: BTreeMap<Kind, u64>,
    /// Processes that died because a write failed.
    pub died_of_disk: u64,
}

impl Coverage {
    /// Adds another run's counts.
    pub fn add(&mut self, other: &Self) {
        for (kind, count) in &other.faults {
            *self.faults.entry(*kind).or_default() += count;
        }
        self.died_of_disk += other.died_of_disk;
    }

    /// Returns the kinds in `Kind::MIXED` that never occurred.
    #[must_use]
    pub fn missing(&self) -> Vec<Kind> {
        let missing = Kind::MIXED.into_iter();
        missing
            .filter(|kind| !self.faults.contains_key(kind))
            .collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, count) in &self.faults {
            write!(f, "{kind:?} {count}, ")?;
        }
        write!(f, "died of a disk {}", self.died_of_disk)
    }
}
