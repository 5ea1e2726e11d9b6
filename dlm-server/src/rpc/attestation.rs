//! Lets an administrator's certificate pass on the attestation of another certificate's session, as a node does with
//! another host's clean-shutdown record.
//!
//! The cluster stores only a digest of a session's nonce and its *owner*, the name in its certificate. The server tries
//! the names that the owner may have, so the nonce is still the proof. An administrator gains no right by that, because
//! it may evict the session and confirm its fence anyway.
//!
//! Clean-shutdown record matter most after all servers have restarted, and forgotten the owners. Most sessions are
//! named after theirs. A note in the data directory has the other owners.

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
        if caller.operator("vouch for others").is_err() {
            return Ok(None);
        }
        let handle = self.handle()?;
        let session =
            handle.look(move |machine, _| machine.state().sessions().get(&attest.session).cloned());
        let session = session
            .await?
            .filter(|one| self.owners().proves(one, attest.nonce));
        Ok(session.map(|one| one.nonce))
    }

    /// Reads the note. A failure only costs a fence, so the server goes on.
    pub(crate) fn load_owners(&self, dir: &Path) {
        match note::read(dir, OWNERS) {
            Ok(text) => self.owners().noted = BTreeSet::from_iter(text.lines().map(String::from)),
            Err(error) => warn!("{error}"),
        }
    }

    /// Rewrites the note if a node has an owner that it lacks.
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
            context.owners().note(nodes.map(|(_, one)| one))
        });
        let dir = dir.to_owned();
        if let Ok(Some(text)) = text.await
            && let Ok(Err(error)) = spawn_blocking(move || note::write(&dir, OWNERS, &text)).await
        {
            warn!("{error}");
        }
    }
}
