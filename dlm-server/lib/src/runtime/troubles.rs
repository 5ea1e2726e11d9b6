//! Publishes what the lock server knows about bad links and absent sessions: in the log, the metrics and gRPC's health.

use std::collections::BTreeSet;

use dlm_core::Tick;
use glockwork_proto::internal::CONNECTED;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tracing::{info, warn};

use crate::machine::ServerMachine;
use crate::metrics::{Metrics, TroubleLabels};

pub(super) struct TroubleReport {
    metrics: Metrics,
    health: HealthReporter,
    known: BTreeSet<(&'static str, String)>,
    is_connected: bool,
}

impl TroubleReport {
    pub(super) const fn new(metrics: Metrics, health: HealthReporter) -> Self {
        Self {
            metrics,
            health,
            known: BTreeSet::new(),
            is_connected: true,
        }
    }

    pub(super) fn update(&mut self, machine: &ServerMachine, now: Tick) {
        let mut ended = std::mem::take(&mut self.known);
        for trouble in machine.troubles(now) {
            let key = (trouble.kind, trouble.peer);
            if !ended.remove(&key) {
                warn!(kind = key.0, "link trouble: {}", trouble.text);
                self.metrics.troubles.get_or_create(&labels(&key)).set(1);
            }
            self.known.insert(key);
        }
        for key in ended {
            info!(kind = key.0, peer = key.1, "link trouble is over");
            self.metrics.troubles.remove(&labels(&key));
        }
        if std::mem::replace(&mut self.is_connected, machine.is_connected(now)) != self.is_connected
        {
            let status = match self.is_connected {
                true => ServingStatus::Serving,
                false => ServingStatus::NotServing,
            };
            let health = self.health.clone();
            tokio::spawn(async move { health.set_service_status(CONNECTED, status).await });
        }
    }
}

fn labels((kind, peer): &(&str, String)) -> TroubleLabels {
    // Clients choose their names, and the metrics library escapes nothing.
    let peer = peer.replace(['\\', '"', '\n'], "?");
    [("kind", (*kind).into()), ("peer", peer)]
}
