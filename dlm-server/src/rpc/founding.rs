//! The service through which servers exchange introductions to find their cluster.

use std::sync::Arc;

use glockwork_proto::{convert, render, wire};
use tonic::{Request, Response, Status};

use super::context::{Greeting, ServiceContext};
use crate::founding::Introduction;

/// `glockwork.v1.Founding`.
#[derive(Debug)]
pub(crate) struct FoundingService {
    context: Arc<ServiceContext>,
}

impl FoundingService {
    pub(crate) const fn new(context: Arc<ServiceContext>) -> Self {
        Self { context }
    }
}

#[tonic::async_trait]
impl wire::founding_server::Founding for FoundingService {
    async fn introduce(
        &self,
        request: Request<wire::Introduction>,
    ) -> Result<Response<wire::Introduction>, Status> {
        self.context.caller(&request)?.server()?;
        let theirs = convert::introduction(request.into_inner())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let theirs = Introduction::from(theirs);
        let ours = match self.context.greet(&theirs)? {
            Greeting::Said(ours) => ours,
            Greeting::By(running) => {
                let members = |machine: &crate::machine::ServerMachine, _| {
                    machine.replica().members().clone()
                };
                let members = running.handle.look(members).await?;
                let to = (theirs.server, theirs.identity);
                Introduction::of_member(running.identity, &members, to)
            }
        };
        Ok(Response::new(render::introduction(&ours.into())))
    }
}
