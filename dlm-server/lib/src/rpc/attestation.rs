//! Lets a client with an administrator's certificate attest for a session that belongs to another certificate. To
//! *attest* is to prove that a session has stopped writing, so that it needs no fence. For example, a node does this
//! when it finds another host's clean-shutdown record on the volume.
//!
//! The proof is the session's secret nonce. However, the cluster stores only a digest of the nonce together with the
//! session's *owner*, which is the name in the session's certificate. The server therefore computes the digest for each
//! name that the owner may have. This gives an administrator no new permission, because an administrator may evict the
//! session and confirm its fence anyway.
//!
//! Clean-shutdown records matter most after all servers have restarted, when the servers have forgotten the owners.
//! Most sessions are named after their owner, so the owner can be derived from the session's name. The remaining owners
//! are stored in a file in the data directory.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use dlm_core::cluster::Attest;
use tokio::task::spawn_blocking;
use tonic::Status;
use tracing::warn;

use super::context::ServiceContext;
use crate::access::Caller;
use crate::storage::note::{self, OWNERS};

impl ServiceContext {
    /// Returns the session's nonce as the cluster stores it, if the caller is an administrator and knows that nonce.
    pub(super) async fn attested_nonce(
        &self,
        caller: &Caller,
        attest: Attest,
    ) -> Result<Option<u128>, Status> {
        if caller.operator("attest for other certificates").is_err() {
            return Ok(None);
        }
        let handle = self.handle()?;
        let session =
            handle.look(move |machine, _| machine.state().sessions().get(&attest.session).cloned());
        let session = session
            .await?
            .filter(|one| self.owners.lock().proves(one, attest.nonce));
        Ok(session.map(|one| one.nonce))
    }

    /// Reads the file of owners. A failure costs at most an unnecessary fence, so the server continues.
    pub(crate) fn load_owners(&self, dir: &Path) {
        match note::read(dir, OWNERS) {
            Ok(text) => {
                self.owners.lock().noted = BTreeSet::from_iter(text.lines().map(String::from))
            }
            Err(error) => warn!("{error}"),
        }
    }

    /// Rewrites the file of owners if the owner of some node is missing from it.
    pub(super) async fn save_owners(self: &Arc<Self>, dir: &Path) {
        let (Ok(handle), context) = (self.handle(), Arc::clone(self)) else {
            return;
        };
        let text = handle.look(move |machine, _| {
            let state = machine.state();
            let is_node = |session| {
                let mut open = state.lockspaces_of(session);
                open.any(|id| state.lockspaces()[&id].options.replayed)
            };
            let nodes = state.sessions().iter().filter(|(id, _)| is_node(**id));
            context.owners.lock().note(nodes.map(|(_, one)| one))
        });
        let dir = dir.to_owned();
        if let Ok(Some(text)) = text.await
            && let Ok(Err(error)) = spawn_blocking(move || note::write(&dir, OWNERS, &text)).await
        {
            warn!("{error}");
        }
    }
}
