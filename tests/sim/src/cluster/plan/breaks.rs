//! Streams break. Usually the links from servers to the client are cut first, so that replies are lost. Sometimes a
//! server dies meanwhile, so that replies to claims are lost too.

use super::super::super::{Fault, Gate, Kind};
use super::troubles::Troubles;

/// How long the links to the client are cut. If a server dies, the cut lasts long enough for its slots to recover.
const DEAF_US: (u64, u64) = (20_000, 400_000);
const DEAF_LONG_US: (u64, u64) = (500_000, 1_200_000);

/// How long before the end of the cut the server restarts.
const BACK_US: (u64, u64) = (0, 200_000);

/// The pause before the next fault.
const WELL_US: (u64, u64) = (20_000, 300_000);

pub(super) fn trouble(plan: &mut Troubles<'_>, at: u64) -> u64 {
    let client = plan.client();
    if plan.random.per_mille(400) {
        let server = plan.server();
        plan.add(at, Fault::Break(server, client));
        return at + plan.between(WELL_US);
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
