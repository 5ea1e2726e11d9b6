//! Servers and clients fail during slot recovery. A dead or suspended client sends no claims, so a lost server's slots
//! wait until its lease expires. Meanwhile more clients and servers die, one after another.

use super::super::super::Fault;
use super::troubles::Troubles;

/// The delay from the client's failure to the first server's, and the delay before each later failure.
const FIRST_US: (u64, u64) = (10_000, 200_000);
const LATER_US: (u64, u64) = (400_000, 1_000_000);

/// How long a killed process is down.
const AWAY_US: (u64, u64) = (10_000, 500_000);

/// How long the silent client is away, which may be more or less than its lease.
const SILENT_US: (u64, u64) = (1_000_000, 4_000_000);

/// The pause before the next fault.
const WELL_US: (u64, u64) = (200_000, 700_000);

pub(super) fn trouble(plan: &mut Troubles<'_>, at: u64) -> u64 {
    let silent = plan.client();
    let end = at + plan.between(SILENT_US);
    if plan.random.per_mille(500) {
        plan.add(at, Fault::Stop(silent));
        plan.add(end, Fault::Resume(silent));
    } else {
        plan.dies(silent, at, end);
    }
    let mut lost = at + plan.between(FIRST_US);
    while lost < end {
        let server = plan.server();
        let back = lost + plan.between(AWAY_US);
        plan.dies(server, lost, back);
        if plan.random.per_mille(800) {
            let other = plan.client();
            let dies = lost + plan.between(LATER_US);
            let back = dies + plan.between(AWAY_US);
            if other != silent {
                plan.dies(other, dies, back);
            }
        }
        lost = back + plan.between(LATER_US);
    }
    end.max(lost) + plan.between(WELL_US)
}
