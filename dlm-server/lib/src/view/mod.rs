//! Read-only views for inspection (locks, counts, status): pure functions of one server's state machine, and the
//! merging of several servers' replies. A *slot* is a shard of the lock table, served by one server.
//!
//! A query blocks the event loop, and leases depend on that loop. So each step has a limit
//! ([`LOOK_COST_MAX`]), and a view of all slots consists of pieces read at different times.
//!
//! | file | contents |
//! |---|---|
//! | `scan.rs` | a scan of all tables, in steps |
//! | `listing.rs` | resources in name order, in steps |
//! | `counts.rs` | counts for the status and the list of lockspaces |
//! | `graph.rs` | input for the lock graph and the deadlock search |
//! | `history.rs` | the lock history, with names |
//! | `cluster.rs`, `blocked.rs` | the cluster's status; blocked work |
//! | `merge/` | merging of several servers' replies |

pub mod blocked;
pub mod cluster;
pub mod counts;
pub mod graph;
pub mod history;
pub mod listing;
pub mod merge;
pub mod scan;
mod trylocks;

use dlm_core::cluster::Endpoint;
use dlm_core::detail::ResourceDetail;
use dlm_core::{LockspaceId, ServerId};
use glockwork_proto::Name;
use glockwork_proto::render::Names;

use crate::error::LookError;
use crate::machine::ServerMachine;

/// Roughly how many locks or sessions one query step visits. That takes up to a millisecond, and a server's lease has
/// several tens of milliseconds to spare.
pub const LOOK_COST_MAX: usize = 1 << 11;

/// Returns the names of all sessions and lockspaces.
#[must_use]
pub fn names(machine: &ServerMachine) -> Names {
    let state = machine.state();
    let sessions = state.sessions().iter();
    let lockspaces = state.lockspaces().iter();
    Names {
        sessions: sessions
            .map(|(&id, one)| (id, Name::lossy(one.name.as_str())))
            .collect(),
        lockspaces: lockspaces
            .map(|(&id, one)| (id, Name::lossy(one.name.as_str())))
            .collect(),
    }
}

/// Looks up the names that these resources need. A session that has ended gets none.
pub(crate) fn names_in<'a>(
    machine: &ServerMachine,
    resources: impl Iterator<Item = &'a ResourceDetail>,
) -> Names {
    let mut names = Names::default();
    for resource in resources {
        let name = || Name::lossy(&history::lockspace_name(machine, resource.lockspace));
        names
            .lockspaces
            .entry(resource.lockspace)
            .or_insert_with(name);
        for lock in &resource.locks {
            if !names.sessions.contains_key(&lock.session)
                && let Some(known) = machine.state().sessions().get(&lock.session)
            {
                names
                    .sessions
                    .insert(lock.session, Name::lossy(known.name.as_str()));
            }
        }
    }
    names
}

/// Lists the other servers with their client endpoints: `None` if a server has no known process.
#[must_use]
pub fn others(machine: &ServerMachine) -> Vec<(ServerId, Option<Endpoint>)> {
    let servers = machine.state().servers().iter();
    let others = servers.filter(|(server, _)| **server != machine.server());
    others
        .map(|(&server, one)| {
            let process = one.process();
            (server, process.map(|process| process.endpoint.clone()))
        })
        .collect()
}

/// Finds an open lockspace by name. An empty name gives `None`, which means all lockspaces.
pub fn lockspace(machine: &ServerMachine, name: &str) -> Result<Option<LockspaceId>, LookError> {
    if name.is_empty() {
        return Ok(None);
    }
    let mut all = machine.state().lockspaces().iter();
    match all.find(|(_, one)| one.name.as_str() == name) {
        Some((&id, _)) => Ok(Some(id)),
        None => Err(LookError::NoSuchLockspace(name.into())),
    }
}
