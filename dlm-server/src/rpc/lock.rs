//! The service that purges orphans: the locks that ended tasks left behind.

use std::sync::Arc;

use glockwork_proto::wire;
use tonic::{Request, Response, Status};

use super::context::ServiceContext;
use crate::inspect::purge;

/// `glockwork.v1.Lock`.
#[derive(Debug)]
pub(crate) struct LockService {
    context: Arc<ServiceContext>,
}

impl LockService {
    pub(crate) const fn new(context: Arc<ServiceContext>) -> Self {
        Self { context }
    }
}

#[tonic::async_trait]
impl wire::lock_server::Lock for LockService {
    async fn purge(
        &self,
        request: Request<wire::PurgeRequest>,
    ) -> Result<Response<wire::PurgeReply>, Status> {
        let caller = self.context.caller(&request)?;
        // A `local` request comes from a server that has already checked the original caller.
        match request.get_ref().local {
            true => caller.server()?,
            false => caller.lockspace(&request.get_ref().lockspace)?,
        }
        Ok(Response::new(
            purge(&self.context, request.into_inner()).await?,
        ))
    }
}
