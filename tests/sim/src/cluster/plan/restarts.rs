//! Servers die and restart at once, usually before their leases end, so that the cluster has not yet detected the loss
//! of their tables.

use super::troubles::Troubles;

/// How long a server is down, and the pause before the next fault.
const AWAY_US: (u64, u64) = (1_000, 400_000);
const THERE_US: (u64, u64) = (100_000, 900_000);

pub(super) fn trouble(plan: &mut Troubles<'_>, at: u64) -> u64 {
    let one = plan.server();
    let end = at + plan.between(AWAY_US);
    plan.dies(one, at, end);
    end + plan.between(THERE_US)
}
