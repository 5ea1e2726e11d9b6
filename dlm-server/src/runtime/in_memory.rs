//! A server without a data directory: how it takes over from its previous run, and records state for its next.

use std::net::SocketAddr;
use std::time::Duration;

use dlm_core::cluster::ClusterState;
use glockwork_proto::render;
use tracing::{info, warn};

use super::disk::{Found, Medium, Promises};
use super::random;
use crate::members::ServerIdentity;
use crate::settings::Settings;
use crate::storage::last_run::{self, Former, LastRun};
use crate::storage::{ClusterId, Founding, Identity, MemoryStorage, StorageError};

/// Founds a cluster of one, which starts granting once the leases of a previous run's clients have expired.
pub(super) fn found(settings: &Settings, bound: SocketAddr) -> Result<Found, StorageError> {
    let (run, former) = take_over(settings, bound)?;
    if former.wait_us > 0 {
        let wait = Duration::from_micros(former.wait_us);
        info!(
            "clients of the former server at {bound} may still hold locks: this one grants none for {wait:.1?}; \
             with --data a restart keeps locks and does not wait"
        );
    }
    let identity = Identity {
        cluster: ClusterId(random::number()),
        server: settings.server,
        server_identity: ServerIdentity(random::number().max(1)),
    };
    let mut storage = MemoryStorage::create(identity, Founding::First);
    let mut stored = storage.open()?;
    let mut parts = ClusterState::new().parts();
    for slot in &mut parts.slots {
        slot.epoch = former.epoch;
    }
    let state = ClusterState::from_parts(parts).expect("slots can begin at any epoch");
    stored.snapshot.data = render::snapshot(&state);
    let storage = Medium {
        storage: Box::new(storage),
        name: "memory".into(),
        promises: run.map(|run| Promises::new(run, settings.timing)),
    };
    Ok(Found {
        storage,
        stored,
        wait_us: former.wait_us,
    })
}

fn take_over(
    settings: &Settings,
    bound: SocketAddr,
) -> Result<(Option<LastRun>, Former), StorageError> {
    let (lease_us, any_port) = (
        settings.timing.session_lease_us,
        settings.listen.port() == 0,
    );
    let Some(dir) = last_run::directory() else {
        warn!(
            "this server can write nowhere, so it repeats the fencing tokens of former runs; give it --data, \
             or a directory in XDG_STATE_HOME"
        );
        let wait_us = if any_port { 0 } else { lease_us };
        return Ok((
            None,
            Former {
                wait_us,
                ..Former::default()
            },
        ));
    };
    let (run, former) = LastRun::begin(&dir, (bound, any_port), lease_us, random::number() as u64)?;
    Ok((Some(run), former))
}
