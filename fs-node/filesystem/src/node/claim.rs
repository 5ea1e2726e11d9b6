//! Uses cluster locks to give a role to one node at a time, and to publish a node's name and address.
//!
//! The locks take the place of a registry. A listing of the nodes' lockspace finds the live nodes by the locks that are
//! named after their addresses. The lock on a node's name makes a restarted node wait until its predecessor has been
//! fenced.

use std::time::Duration;

use dlm_admin::nodes::{NODE_AT, NODE_NAMED, nodes_lockspace};
use dlm_locks::{Guard, LockError, Mode};
use tokio::time::timeout;

use super::{Cancel, Node, NodeError};

/// How long a node waits for the session of a crashed predecessor with the same name to end. Covers a lease, the
/// servers' safety margin after it, and a slow fence command.
const PREDECESSOR_MAX: Duration = Duration::from_secs(60);

/// A role that only one node holds at a time. Released on drop, or when the node's session ends.
pub struct Claim {
    guard: Guard,
}

impl Claim {
    /// Returns the fencing token. Every later holder has a larger one.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.guard.token().0
    }

    /// Returns whether another node may hold the claim by now.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.guard.is_lost()
    }
}

/// Publishes a node's address and reserves its name until dropped.
pub struct Presence {
    _named: Guard,
    _at: Guard,
}

impl Node {
    /// Waits at most `length` for the exclusive role `what`. Returns `None` on a timeout.
    ///
    /// # Errors
    /// [`NodeError::Lockspace`] if the lock request fails.
    pub fn claim_within(&self, what: &str, length: Duration) -> Result<Option<Claim>, NodeError> {
        let runtime = self.inner.runtime();
        let asking = async { timeout(length, self.inner.lockspace.lock(what, Mode::Ex)).await };
        match runtime.block_on(asking) {
            Ok(Ok(guard)) => Ok(Some(Claim { guard })),
            Ok(Err(error)) => Err(NodeError::Lockspace(error)),
            Err(_) => Ok(None),
        }
    }

    /// Announces that the node `name` listens at `address` (`HOST:PORT`). Takes locks in a lockspace beside the
    /// volume's, so any client that may list locks can find the node. First waits for a predecessor's session to end,
    /// which may last until its lease has expired and it is fenced.
    ///
    /// # Errors
    /// [`NodeError::Claimed`] if another node has this name. [`NodeError::Lockspace`] if a lock request fails.
    pub fn announce(&self, name: &str, address: &str) -> Result<Presence, NodeError> {
        self.announce_unless(name, address, &Cancel::default())
    }

    /// Announces the node as [`Self::announce`] does, but stops waiting on a cancel.
    ///
    /// # Errors
    /// As [`Self::announce`]; [`crate::IoError::Interrupted`] if the wait was cancelled.
    pub fn announce_unless(
        &self,
        name: &str,
        address: &str,
        cancel: &Cancel,
    ) -> Result<Presence, NodeError> {
        let nodes = nodes_lockspace(self.lockspace());
        let announcing = async {
            let lockspace = self.inner.client.lockspace(&nodes).await?;
            let asking = lockspace.lock(format!("{NODE_NAMED}{name}"), Mode::Ex);
            let Ok(named) = timeout(PREDECESSOR_MAX, asking).await else {
                return Ok(None);
            };
            let named = named?;
            let at = lockspace
                .lock(format!("{NODE_AT}{address}"), Mode::Pr)
                .await?;
            Ok::<_, LockError>(Some(Presence {
                _named: named,
                _at: at,
            }))
        };
        match self.inner.runtime().block_on(cancel.or(announcing))? {
            Ok(Some(presence)) => Ok(presence),
            Ok(None) => Err(NodeError::Claimed(format!(
                "another node is called {name} and is still running after {} s; give this one another --name, or \
                 stop that one",
                PREDECESSOR_MAX.as_secs()
            ))),
            Err(error) => Err(NodeError::Lockspace(error)),
        }
    }
}
