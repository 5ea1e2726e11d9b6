//! Starts a lock server without a data directory. Such a server forgets its sessions at a restart, but their clients
//! may still hold locks. So each *run* (server process) leaves two files for the next run at its address:
//!
//! - `LastRun` says how long the old leases may last, and from which epoch the fencing tokens must continue.
//! - `Guarded` lists the sessions that may write even after their leases expire. The next run must fence them.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use dlm_core::cluster::SessionLease;
use glockwork_proto::render;
use tracing::{info, warn};

use super::disk::{Backend, OpenedStorage, Promises};
use super::random;
use crate::config::Config;
use crate::members::ServerIdentity;
use crate::storage::guarded::Guarded;
use crate::storage::last_run::{self, Former, LastRun};
use crate::storage::{ClusterId, Founding, Identity, MemoryStorage, StorageError};

/// Founds a cluster of one, which starts granting once the leases of a previous run's clients have expired.
pub(super) fn create_storage(
    config: &Config,
    bound: SocketAddr,
) -> Result<OpenedStorage, StorageError> {
    let dirs = last_run::directories();
    // With port 0 the kernel picks the port, so this run has no predecessor.
    let (guarded, taken_over) = match config.settings.listen.port() {
        0 => Default::default(),
        _ => Guarded::inherit(&dirs.readable, bound)?,
    };
    let (run, former) = take_over(config, bound, dirs.writable.as_deref())?;
    let mut state = guarded
        .state(former.epoch)
        .map_err(|source| StorageError::io(format!("cannot take over {taken_over:?}"), source))?;
    // `Guarded` does not record the leases of its sessions, so assume a length that outlasts the old leases.
    let lease = SessionLease {
        us: former.wait_us.max(config.settings.timing.session_lease_us),
        is_assumed: true,
    };
    for session in state.sessions().keys().copied().collect::<Vec<_>>() {
        state.restore_lease(session, lease);
    }
    if let Some(run) = &run {
        // List the inherited sessions in this run's file before removing the old files, so that a crash loses none.
        guarded.write(&run.guarded_path())?;
        for path in taken_over {
            let _ = fs::remove_file(path);
        }
    }
    if let count @ 1.. = guarded.count() {
        warn!(
            "{count} of the former server's sessions may still write: their lockspaces stay closed until the fence \
             command succeeds or you run dlm fence confirm; with --data a restart keeps sessions"
        );
    }
    if former.wait_us > 0 {
        let wait = Duration::from_micros(former.wait_us);
        info!(
            "clients of the former server at {bound} may still hold locks: this server grants no locks for {wait:.1?}; \
             with --data a restart keeps locks and does not wait"
        );
    }
    let identity = Identity {
        cluster: ClusterId(random::number()),
        server: config.settings.server,
        server_identity: ServerIdentity(random::number().max(1)),
    };
    let mut storage = MemoryStorage::create(identity, Founding::First);
    let mut stored = storage.open()?;
    stored.snapshot.data = render::snapshot(&state);
    let storage = Backend {
        storage: Box::new(storage),
        name: "memory".into(),
        promises: run
            .map(|run| Promises::new(run, guarded, config.settings.timing, config.fence.is_some())),
    };
    Ok(OpenedStorage {
        storage,
        stored,
        wait_us: former.wait_us,
        keeps_fences: dirs.lasts,
    })
}

/// Reads what earlier runs at this address left in `dir`, and creates this run's file.
fn take_over(
    config: &Config,
    bound: SocketAddr,
    dir: Option<&Path>,
) -> Result<(Option<LastRun>, Former), StorageError> {
    let lease_us = config.settings.timing.session_lease_us;
    let any_port = config.settings.listen.port() == 0;
    let Some(dir) = dir else {
        warn!(
            "this server has no writable directory, so it repeats the fencing tokens of earlier runs; give it \
             --data, or a directory in XDG_STATE_HOME"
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
    let (run, former) = LastRun::begin(dir, (bound, any_port), lease_us, random::number() as u64)?;
    Ok((Some(run), former))
}
