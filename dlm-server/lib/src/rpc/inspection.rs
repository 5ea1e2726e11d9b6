//! Implements the trait `Look` for a running lock server. Through it, the inspection service reads the server's state
//! machine, sends it commands, queries client sessions, and reaches the other servers.

use std::sync::Arc;

use dlm_core::cluster::Endpoint;
use dlm_core::{SessionId, Tick};
use glockwork_proto::glocks::{GlocksQuery, GlocksReport};
use glockwork_proto::holders::HoldersReport;
use tonic::codegen::http::Extensions;
use tonic::transport::Channel;

use super::context::ServiceContext;
use crate::access::{AccessError, Caller};
use crate::error::LookError;
use crate::inspect::Look;
use crate::machine::{Input, OrderId, Ordered, ServerMachine};
use crate::runtime::Handle;

impl ServiceContext {
    /// Returns the handle of the server's event loop. Fails while the server is starting.
    fn loop_handle(&self) -> Result<Handle, LookError> {
        self.handle().map_err(|_| LookError::Starting)
    }
}

impl Look for Arc<ServiceContext> {
    async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&ServerMachine, Tick) -> T + Send + 'static,
    ) -> Result<T, LookError> {
        Ok(self.loop_handle()?.look_in_turn(look).await?)
    }

    async fn order(
        &self,
        order: impl FnOnce(OrderId) -> Input + Send + 'static,
    ) -> Result<Ordered, LookError> {
        Ok(self.loop_handle()?.order(Box::new(order)).await?)
    }

    async fn holders(&self, session: SessionId) -> Result<Option<HoldersReport>, LookError> {
        Ok(self.loop_handle()?.holders(session).await?)
    }

    async fn glocks(
        &self,
        session: SessionId,
        query: GlocksQuery,
    ) -> Result<Option<GlocksReport>, LookError> {
        Ok(self.loop_handle()?.glocks(session, query).await?)
    }

    fn caller(&self, extensions: &Extensions) -> Result<Caller, AccessError> {
        self.access.authorized(extensions)
    }

    fn channel(&self, endpoint: &Endpoint) -> Result<Channel, String> {
        let others = self.others.borrow();
        let found = others.iter().find(|(_, at)| at == endpoint);
        let (server, _) = found.ok_or_else(|| "the cluster has no such server".to_owned())?;
        self.channels.lazy(*server, endpoint)
    }
}
