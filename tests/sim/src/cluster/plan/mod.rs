//! Fault plans that each target one situation, as opposed to the random mix. A plan is a series of faults, usually with
//! healthy periods between them.
//!
//! | file | plan |
//! |---|---|
//! | `masters.rs` | one master after the other is lost |
//! | `restarts.rs` | servers die and restart before their loss is detected |
//! | `split.rs` | a partition with clients on both sides, often for longer than a lease |
//! | `breaks.rs` | streams break, and replies are lost |
//! | `late.rs` | a lost master's messages arrive after another master has the slot |
//! | `anew.rs` | servers and clients fail during slot recovery |
//! | `machines.rs` | disks fail or hang, and servers move; odd seeds add the random mix |
//! | `large.rs` | a large session with no fault, or with one failover for odd seeds |

mod anew;
mod breaks;
mod large;
mod late;
mod machines;
mod masters;
mod restarts;
mod split;
mod troubles;

use self::troubles::Troubles;
use super::super::{Fault, Faults, Kind, Plan, Purpose, Random};

/// The situation that a plan targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Course {
    /// A random mix of faults.
    Any,
    /// One master after the other is lost.
    Masters,
    /// Servers die and restart at once.
    Restarts,
    /// A network partition.
    Split,
    /// Streams break, and answers are lost.
    Breaks,
    /// A lost master's messages arrive late.
    Late,
    /// Failures during slot recovery.
    Anew,
    /// Disks fail or hang, and servers move.
    Machines,
    /// A session with very many locks ends, while the servers list all locks continuously.
    Large,
}

impl Course {
    /// The targeted courses that a seed can select.
    const APT: [Self; 6] = [
        Self::Masters,
        Self::Restarts,
        Self::Split,
        Self::Breaks,
        Self::Late,
        Self::Anew,
    ];

    /// Derives the course from a seed. Even seeds get a targeted one.
    pub(super) fn of(seed: u64) -> Self {
        let one = seed / 2 % Self::APT.len() as u64;
        if seed.is_multiple_of(2) {
            Self::APT[one as usize]
        } else {
            Self::Any
        }
    }
}

/// The time of the first fault. Clients hold locks by then.
const FIRST_US: (u64, u64) = (1_200_000, 2_500_000);

/// Draws the plan for a seed and course.
pub(super) fn draw(seed: u64, course: Course, faults: &Faults) -> Plan {
    let trouble = match course {
        Course::Any => return Plan::draw(seed, faults),
        Course::Masters => masters::trouble,
        Course::Restarts => restarts::trouble,
        Course::Split => split::trouble,
        Course::Breaks => breaks::trouble,
        Course::Late => late::trouble,
        Course::Anew => anew::trouble,
        Course::Machines => machines::trouble,
        Course::Large if seed.is_multiple_of(2) => large::calm,
        Course::Large => large::failover,
    };
    let mut troubles = Troubles {
        random: Random::of(seed, Purpose::Faults),
        faults,
        planned: Vec::new(),
    };
    let mut at = troubles.between(FIRST_US);
    while at < faults.phase_us {
        at = trouble(&mut troubles, at);
    }
    let mut planned = troubles.planned;
    if course == Course::Machines && !seed.is_multiple_of(2) {
        planned.extend(Plan::draw(seed, faults).faults);
    }
    planned.retain(|(at, _)| *at < faults.phase_us);
    planned.sort_by_key(|(at, _)| *at);
    planned.push((faults.phase_us, Fault::Heal));
    let kinds = planned.iter().filter_map(|(_, fault)| fault.kind());
    let mut kinds: Vec<Kind> = kinds.collect();
    kinds.sort_unstable();
    kinds.dedup();
    Plan {
        kinds,
        faults: planned,
    }
}
