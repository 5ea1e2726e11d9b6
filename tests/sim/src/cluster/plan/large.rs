//! Plans for a large session: either no fault, or one server dies with its share of the locks and later gets them back.

use super::troubles::Troubles;

/// When the server dies, which is after the locks were taken, and when it is back.
const AWAY_US: (u64, u64) = (3_500_000, 6_500_000);

pub(super) fn calm(plan: &mut Troubles<'_>, _at: u64) -> u64 {
    plan.faults.phase_us
}

pub(super) fn failover(plan: &mut Troubles<'_>, _at: u64) -> u64 {
    let one = plan.server();
    plan.dies(one, AWAY_US.0, AWAY_US.1);
    plan.faults.phase_us
}
