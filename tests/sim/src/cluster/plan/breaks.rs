//! Streams break. Usually the links from servers to the client are cut first, so that replies are lost. Sometimes a
//! server dies meanwhile. A client claims only at a server that it hears, so slow links lose the replies to claims.

use super::super::super::{Delay, Fault, Gate, Kind, ProcessId};
use super::troubles::Troubles;

/// How long the links to the client are cut. If a server dies, the cut lasts long enough for its slots to recover.
const DEAF_US: (u64, u64) = (20_000, 400_000);
const DEAF_LONG_US: (u64, u64) = (500_000, 1_200_000);

/// How long before the end of the cut the server restarts.
const BACK_US: (u64, u64) = (0, 200_000);

/// The delay of a slow link, and the time after a server's death at which replies to claims are on it.
const SLOW_US: u64 = 200_000;
const CLAIMED_US: (u64, u64) = (600_000, 720_000);

/// The pause before the next fault.
const WELL_US: (u64, u64) = (20_000, 300_000);

pub(super) fn trouble(plan: &mut Troubles<'_>, at: u64) -> u64 {
    let client = plan.client();
    if plan.random.per_mille(400) {
        let server = plan.server();
        plan.add(at, Fault::Break(server, client));
        return at + plan.between(WELL_US);
    }
    if plan.random.per_mille(150) {
        return break_during_claims(plan, at, client);
    }
    let lost = plan.random.per_mille(450).then(|| plan.server());
    let lasts = lost.map_or(DEAF_US, |_| DEAF_LONG_US);
    let end = at + plan.between(lasts);
    if let Some(server) = lost {
        let back = end - plan.between(BACK_US);
        plan.dies(server, at, back);
    }
    // One server stays connected, so that the client learns of the failover.
    let heard = plan.server();
    let servers = plan.faults.servers.iter();
    let deaf = servers.filter(|server| **server != heard && Some(**server) != lost);
    let deaf: Vec<_> = deaf.map(|&server| (server, client)).collect();
    for &(server, client) in &deaf {
        plan.add(end, Fault::Break(server, client));
    }
    plan.shut(Kind::CutOneWay, deaf, Gate::Cut, at, end);
    end + plan.between(WELL_US)
}

fn break_during_claims(plan: &mut Troubles<'_>, at: u64, client: ProcessId) -> u64 {
    let (lost, end) = (plan.server(), at + plan.between(CLAIMED_US));
    let slow = Delay {
        least_us: SLOW_US,
        most_us: SLOW_US,
        late_per_mille: 0,
        late_us_max: SLOW_US,
    };
    plan.dies(lost, at, end + SLOW_US);
    for server in plan.faults.servers.clone() {
        plan.add(at, Fault::LinkDelay(server, client, Some(slow)));
        plan.add(end, Fault::Break(server, client));
        plan.add(end, Fault::LinkDelay(server, client, None));
    }
    end + SLOW_US + plan.between(WELL_US)
}
