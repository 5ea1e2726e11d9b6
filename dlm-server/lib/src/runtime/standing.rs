//! Logs warnings about the server's health in its cluster: it has no contact with a leader, its disk lags, or it has to
//! guess some sessions' leases after an upgrade.

use dlm_core::Tick;
use dlm_core::cluster::Endpoint;
use tracing::{info, warn};

use crate::machine::ServerMachine;

/// The time without a leader before the first warning. It repeats every `AGAIN_US`.
const FIRST_US: u64 = 5_000_000;
const AGAIN_US: u64 = 60_000_000;

/// Tracks the logged warnings, to limit repeats.
#[derive(Debug, Default)]
pub(super) struct StatusWarnings {
    disk_lags: bool,
    has_served: bool,
    warn_at: Option<Tick>,
}

impl StatusWarnings {
    pub(super) fn report(
        &mut self,
        now: Tick,
        machine: &ServerMachine,
        disk: &str,
        endpoint: &Endpoint,
    ) {
        let lags = machine.replica().disk_lags();
        match (std::mem::replace(&mut self.disk_lags, lags), lags) {
            (false, true) => warn!(
                "the disk of {disk} does not keep up with the cluster: this server leaves leadership and its \
                 slots to other servers until the disk catches up; check the disk"
            ),
            (true, false) => info!("the disk of {disk} has caught up"),
            _ => {}
        }
        if !self.has_served && machine.incarnation().is_some() {
            self.has_served = true;
            report_assumed_leases(machine);
        }
        let is_member = machine
            .replica()
            .members()
            .member(machine.server())
            .is_some();
        if machine.leader().is_some() || !is_member {
            self.warn_at = None;
        } else if *self.warn_at.get_or_insert_with(|| now.plus(FIRST_US)) <= now {
            self.warn_at = Some(now.plus(AGAIN_US));
            warn!(
                "this server has no contact with a leader and serves nothing; check that a majority of the servers \
                 is running, that `peer` has their addresses, and that they reach this one at {endpoint}"
            );
        }
    }
}

/// Warns if sessions that joined under an older version are assumed to have a lease other than the configured one.
fn report_assumed_leases(machine: &ServerMachine) {
    let (state, timing) = (machine.state(), machine.timing());
    let live = state.sessions().iter().filter(|(_, one)| one.is_live());
    let leases = live.map(|(&session, _)| state.lease_of(session, timing));
    let assumed_us = leases.filter(|one| one.is_assumed).map(|one| one.us).min();
    if let Some(us) = assumed_us.filter(|&us| us != timing.session_lease_us) {
        warn!(
            "sessions that joined an older server have no lease in the log, and are assumed to have {} ms; if \
             session-lease-ms was longer than that, release their locks and restart their clients now",
            us / 1000
        );
    }
}
