//! Faults of the servers' hosts: disks fail once, fail persistently or hang, and servers change address.

use super::super::super::Fault;
use super::troubles::Troubles;

/// How long a fault lasts, and the time from its start to the next one's. Faults may overlap.
const LASTS_US: (u64, u64) = (1_000, 3_500_000);
const NEXT_US: (u64, u64) = (200_000, 2_500_000);

pub(super) fn trouble(plan: &mut Troubles<'_>, at: u64) -> u64 {
    let kind = plan.between((0, 4));
    let struck = match plan.random.per_mille(200) {
        true => plan.faults.servers.clone(),
        false => vec![plan.server()],
    };
    for one in struck {
        let lasts_us = plan.between(LASTS_US);
        let fault = match kind {
            0 => Fault::DiskFails(one),
            1 => Fault::DiskBreaks(one),
            2 => Fault::Move(one),
            _ => Fault::DiskHangs(one),
        };
        plan.add(at, fault);
        // A supervisor restarts the process without waiting for the repair.
        plan.add(at + lasts_us / 2, Fault::Start(one));
        plan.add(at + lasts_us, Fault::DiskWorks(one));
        plan.add(at + lasts_us, Fault::Start(one));
    }
    at + plan.between(NEXT_US)
}
