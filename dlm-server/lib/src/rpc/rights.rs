//! The gRPC service for queries about permissions. `check` says whether a certificate has a permission: filesystem
//! nodes and container fencers (which kill dead nodes' containers) ask this about their own callers. `owners` tells
//! another server which certificate opened each session, identified by its nonce.

use std::sync::Arc;

use dlm_core::cluster::limits::SESSIONS_MAX;
use glockwork_proto::wire;
use glockwork_proto::wire::check_right_request::Right;
use tonic::{Request, Response, Status};

use super::context::ServiceContext;
use crate::inspect::note_volumes;
use crate::tls::Tls;

/// `glockwork.v1.Rights`.
#[derive(Debug)]
pub(crate) struct RightsService(pub(crate) Arc<ServiceContext>);

#[tonic::async_trait]
impl wire::rights_server::Rights for RightsService {
    async fn check(
        &self,
        request: Request<wire::CheckRightRequest>,
    ) -> Result<Response<wire::CheckRightReply>, Status> {
        // The caller itself needs no permission, because no access rule has to match a container fencer's certificate.
        let mut holder = self.0.caller(&request)?;
        let asked = request.into_inner();
        if !asked.certificate.is_empty() {
            holder = self.0.access.holder(Some(&asked.certificate))?;
        }
        note_volumes(&self.0, &mut holder).await?;
        let checked = match asked.right() {
            Right::Look => holder.check_look_at(&asked.lockspace),
            Right::Lock if asked.lockspace.is_empty() => holder.check_join(),
            Right::Lock => holder.lockspace(&asked.lockspace).map_err(Status::from),
            Right::Orders => holder.check_orders(&asked.lockspace),
            Right::Admin => holder.operator("change the cluster").map_err(Status::from),
            Right::Fence => {
                let own = self.0.channels.tls.as_ref().map(Tls::names);
                holder.check_fence(&own.unwrap_or_default())
            }
            Right::Unspecified => {
                return Err(Status::invalid_argument(
                    "unknown permission; name a permission that this server knows",
                ));
            }
        };
        let others = self.0.others.borrow();
        Ok(Response::new(wire::CheckRightReply {
            granted: checked.is_ok(),
            denial: checked
                .err()
                .map_or_else(String::new, |denial| denial.message().into()),
            endpoints: others.iter().map(|(_, at)| at.as_str().into()).collect(),
        }))
    }

    async fn owners(
        &self,
        request: Request<wire::OwnersRequest>,
    ) -> Result<Response<wire::OwnersReply>, Status> {
        self.0.caller(&request)?.server()?;
        let known = self.0.owners.lock();
        let owner = |nonce: &[u8]| known.of(u128::from_be_bytes(nonce.try_into().ok()?));
        let nonces = request.get_ref().nonces.iter().take(SESSIONS_MAX);
        let owners = nonces
            .map(|nonce| owner(nonce).unwrap_or_default().into())
            .collect();
        Ok(Response::new(wire::OwnersReply { owners }))
    }
}
