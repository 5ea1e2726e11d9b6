//! A lost master's messages arrive late. A server is cut off from its peers and keeps granting until its lease ends,
//! while its replies are stalled. They arrive after another master has the slots and the clients' claims.

use super::super::super::{Gate, Kind, ProcessId};
use super::troubles::{Troubles, links};

/// How long the stall lasts: longer than the slots take to recover.
const LATE_US: (u64, u64) = (600_000, 1_600_000);

/// The pause before the next fault.
const WELL_US: (u64, u64) = (200_000, 600_000);

pub(super) fn trouble(plan: &mut Troubles<'_>, at: u64) -> u64 {
    let one = plan.server();
    let end = at + plan.between(LATE_US);
    let servers = links(&[one], &plan.faults.servers);
    plan.shut(Kind::CutBoth, servers, Gate::Cut, at, end);
    let clients = plan.faults.clients.iter();
    let late: Vec<(ProcessId, ProcessId)> = clients.map(|&client| (one, client)).collect();
    plan.shut(Kind::CutOneWay, late, Gate::Stalled, at, end);
    end + plan.between(WELL_US)
}
