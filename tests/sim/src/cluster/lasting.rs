//! Runs of the simulated lock cluster whose faults never end. Each *host* has a server and a client, and a fault
//! strikes all traffic from one host to another. A host is *healthy* if it belongs to a majority without any fault
//! among its hosts. Its client must keep its session, and get answers and locks, while the faults last.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::Mode;
use dlm_core::cluster::Timing;
use dlm_server::machine::SILENCE_US_MAX_DEFAULT;

use super::Counters;
use super::run::{AnyProcess, Scenario, world_of};
use crate::checkers::{ClientId, Fact, Violation, check_safety, faultless, pauses, progress};
use crate::{Delay, Gate, ProcessId, Purpose, Random, World};

/// The bounds are promised from the default lease up, because probes and elections do not shrink with it.
const TIMING: Timing = Timing::DEFAULT;

/// When the faults begin, and how often a link's state can change.
const BEGIN_US: u64 = 2_000_000;
const STEP_US: u64 = 10_000;

/// How long a transport waits for a sign of life before it closes a stream.
const PROBE_US: u64 = 2_500_000;

/// Linux's shortest timeout for a retransmission, which doubles with each further loss.
const RETRANSMIT_US: u64 = 200_000;

/// The promised time until a healthy host is served.
const BOUND_US: u64 = 2 * TIMING.session_lease_us;

/// The same if another session's keepalives arrive and it hears nothing, so that a master has to evict it.
const EVICTION_BOUND_US: u64 = BOUND_US + 3 * TIMING.reassert_us_max / 2;

/// How long a working client may hold a lock that others want.
const HOLD_US_MAX: u64 = 3_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    Cut,
    Delay {
        us: u64,
    },
    /// Loses a packet in this share of all steps. All traffic is TCP, so it stalls until a retransmission arrives.
    Loss {
        per_mille: u64,
    },
    Flap {
        down_us: u64,
        up_us: u64,
    },
    /// Passes only small packets. A large message blocks its connection, until the transport makes a new one.
    Narrow,
}

#[derive(Clone, Debug)]
pub struct LastingFaults {
    pub hosts: u32,
    /// The host whose server leads when the faults begin.
    pub leader: u32,
    /// The faults from one host to another, at most one for each direction.
    pub links: Vec<(u32, u32, LinkFault)>,
}

impl LastingFaults {
    /// Draws faults outside a random majority.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let mut random = Random::of(seed, Purpose::Faults);
        let (hosts, mut links) = (3 + 2 * (seed % 2) as u32, Vec::new());
        let [leader, first] = [(); 2].map(|()| random.below(hosts.into()) as u32);
        let is_inside = |host| (host + first) % hosts <= hosts / 2;
        let (mut fault, is_mixed) = (draw_fault(&mut random), random.per_mille(500));
        for (one, other) in pairs(hosts)
            .filter(|&(one, other)| one < other && !(is_inside(one) && is_inside(other)))
        {
            let both = [(one, other, fault), (other, one, fault)];
            links.extend(
                &both[[0..0, 0..1, 1..2, 0..2, 0..2, 0..2][random.below(6) as usize].clone()],
            );
            if is_mixed {
                fault = draw_fault(&mut random);
            }
        }
        Self {
            hosts,
            leader,
            links,
        }
    }

    fn fault(&self, from: u32, to: u32) -> Option<LinkFault> {
        self.links
            .iter()
            .find(|link| (link.0, link.1) == (from, to))
            .map(|link| link.2)
    }

    fn healthy(&self) -> BTreeSet<u32> {
        let has = |set: u32, host: u32| set >> host & 1 == 1;
        let is_whole = |&set: &u32| {
            !self
                .links
                .iter()
                .any(|link| has(set, link.0) && has(set, link.1))
        };
        let majorities = (0..1_u32 << self.hosts).filter(|set| 2 * set.count_ones() > self.hosts);
        let all = majorities.filter(is_whole).fold(0, |all, set| all | set);
        (0..self.hosts).filter(|&host| has(all, host)).collect()
    }

    /// Returns whether a host outside the healthy ones can get a keepalive through, and then hear nothing.
    fn has_deaf_host(&self) -> bool {
        let healthy = self.healthy();
        self.links.iter().any(|&(from, to, fault)| {
            !healthy.contains(&to)
                && self.fault(to, from) != Some(LinkFault::Cut)
                && !matches!(fault, LinkFault::Delay { .. })
        })
    }

    /// Lists the links from the server and the client of one host to those of another.
    fn between(&self, from: u32, to: u32) -> [(ProcessId, ProcessId); 3] {
        [(from, to), (from + self.hosts, to), (from, to + self.hosts)]
            .map(|(from, to)| (ProcessId(from), ProcessId(to)))
    }

    /// Starts clusters until the wanted host wins the first election.
    #[must_use]
    pub fn start(&self, seed: u64) -> World<AnyProcess> {
        let pause_us_max = |host: u64| {
            if (seed + host).is_multiple_of(4) {
                0
            } else {
                u64::MAX
            }
        };
        let clients = Vec::from_iter((0..self.hosts.into()).map(pause_us_max));
        let mut worlds = (0..).map(|attempt: u64| {
            let (seed, counters) = (seed + (attempt << 32), Counters::default());
            let mut world = world_of(
                seed,
                Scenario::default(),
                (self.hosts, &clients),
                (TIMING, SILENCE_US_MAX_DEFAULT),
                &counters,
                None,
            );
            world.run(BEGIN_US / 2);
            world
        });
        let leads = |world: &World<AnyProcess>| {
            let process = world.process(ProcessId(self.leader));
            matches!(process, Some(AnyProcess::Server(it)) if it.machine().leader() == Some(it.id()))
        };
        let mut world = worlds.find(leads).expect("the attempts have no end");
        world.run(BEGIN_US / 2);
        world
    }

    /// Runs a cluster under the faults.
    pub fn inject_fault(&self, world: &mut World<AnyProcess>, seed: u64, for_us: u64) {
        let (mut random, mut shut_us) = (Random::new(seed), vec![0_u64; self.links.len()]);
        let mut blocked_us = BTreeMap::new();
        for at_us in (0..for_us).step_by(STEP_US as usize) {
            for (&(from, to, fault), shut_us) in self.links.iter().zip(&mut shut_us) {
                let (is_shut, delay_us) = match fault {
                    LinkFault::Narrow => {
                        self.reconnect(world, (from, to), &mut blocked_us);
                        continue;
                    }
                    LinkFault::Cut => (true, None),
                    LinkFault::Delay { us } => (false, Some(us)),
                    LinkFault::Loss { per_mille } => {
                        let is_sent = shut_us.is_multiple_of(RETRANSMIT_US)
                            && (*shut_us / RETRANSMIT_US + 1).is_power_of_two();
                        (!is_sent || random.per_mille(per_mille), None)
                    }
                    LinkFault::Flap { down_us, up_us } => {
                        (at_us % (down_us + up_us) < down_us, None)
                    }
                };
                let delay = delay_us.map(|us| Delay {
                    least_us: us,
                    most_us: us + us / 50,
                    ..Delay::SITE
                });
                let gate = match fault {
                    _ if !is_shut => Gate::Open,
                    LinkFault::Loss { .. } => Gate::Stalled,
                    _ => Gate::Cut,
                };
                let was_shut = *shut_us > 0;
                *shut_us = if is_shut { *shut_us + STEP_US } else { 0 };
                for (from, to) in self.between(from, to) {
                    world.network.set_delay(from, to, delay);
                    if is_shut != was_shut {
                        world.set_gate(from, to, gate);
                    }
                    if is_shut && shut_us.is_multiple_of(PROBE_US) {
                        world.time_out_streams(from, to);
                    }
                }
            }
            world.run(STEP_US);
        }
    }

    /// Replaces the connections on a narrow link that have been blocked for too long.
    fn reconnect(
        &self,
        world: &mut World<AnyProcess>,
        (from, to): (u32, u32),
        blocked_us: &mut BTreeMap<(ProcessId, ProcessId), u64>,
    ) {
        for (from, to) in self.between(from, to) {
            world.network.make_narrow(from, to);
            let us = blocked_us.entry((from, to)).or_default();
            *us += if world.network.is_open(from, to) {
                0
            } else {
                STEP_US
            };
            if *us >= PROBE_US {
                *us = 0;
                world.time_out_streams(from, to);
                world.set_gate(from, to, Gate::Open);
            }
        }
    }

    /// Runs a seed. On a violation, also returns the world for the report.
    pub fn run(&self, seed: u64) -> Result<(), (Violation, Box<World<AnyProcess>>)> {
        let bound_us = if self.has_deaf_host() {
            EVICTION_BOUND_US
        } else {
            BOUND_US
        };
        let mut world = self.start(seed);
        self.inject_fault(&mut world, seed, bound_us + 2 * HOLD_US_MAX);
        self.check(&world, bound_us)
            .map_err(|violation| (violation, Box::new(world)))
    }

    fn check(&self, world: &World<AnyProcess>, bound_us: u64) -> Result<(), Violation> {
        let (history, healthy) = (&pauses::with_losses(&world.history), self.healthy());
        check_safety(history)?;
        pauses::check(history)?;
        faultless::check(history)?;
        if healthy.is_empty() {
            return Ok(());
        }
        let is_healthy =
            |client: ClientId| healthy.contains(&((client.0 >> 32) as u32 - self.hosts));
        progress::check_during(history, world.now(), bound_us, is_healthy)?;
        let mut entries = world.history.entries().iter();
        if let Some(entry) =
            entries.find(|it| matches!(it.fact, Fact::Lost { client } if is_healthy(client)))
        {
            let text = format!("{:?} on a healthy host", entry.fact);
            return Err(Violation::new("progress", entry.at, None, text));
        }
        check_holders(world, bound_us + HOLD_US_MAX)
    }
}

/// Checks that no waiter is behind an old lock at the end. Answers do not show that, because clients cancel long waits.
fn check_holders(world: &World<AnyProcess>, age_us_max: u64) -> Result<(), Violation> {
    for id in world.ids() {
        let (now, Some(AnyProcess::Server(server))) = (world.clock(id), world.process(id)) else {
            continue;
        };
        let masters = server
            .machine()
            .served()
            .filter(|_| server.machine().holds_lease(now));
        for resource in masters.flat_map(|master| master.table().view_waiting()) {
            let blocks = |held: Mode| {
                resource
                    .locks
                    .iter()
                    .filter_map(|it| it.requested)
                    .any(|it| !it.compatible(held))
            };
            let mut old = resource
                .locks
                .iter()
                .filter(|it| now.since(it.since) > age_us_max);
            if let Some(lock) = old.find(|it| it.granted.is_some_and(blocks)) {
                let text = format!("others still wait for {lock:?}");
                return Err(Violation::new("progress", world.now(), None, text));
            }
        }
    }
    Ok(())
}

/// Lists all directed links between so many hosts.
pub fn pairs(hosts: u32) -> impl Iterator<Item = (u32, u32)> {
    let all = (0..hosts).flat_map(move |from| (0..hosts).map(move |to| (from, to)));
    all.filter(|(from, to)| from != to)
}

fn draw_fault(random: &mut Random) -> LinkFault {
    match random.below(4) {
        0 => LinkFault::Cut,
        1 => LinkFault::Delay {
            us: random.between(30_000, 400_000),
        },
        2 => LinkFault::Loss {
            per_mille: random.between(10, 600),
        },
        _ => LinkFault::Flap {
            down_us: random.between(100_000, 4_000_000),
            up_us: random.between(100_000, 4_000_000),
        },
    }
}
