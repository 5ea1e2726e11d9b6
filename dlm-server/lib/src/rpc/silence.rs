//! Carries the leader's inquiries about unresponsive sessions to the other lock servers, and their replies back.

use std::sync::Arc;
use std::time::Duration;

use dlm_core::{ServerId, SessionId};
use glockwork_proto::wire;
use glockwork_proto::wire::silence_client::SilenceClient;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::context::ServiceContext;
use crate::machine::Inquiry;

/// The timeout for a reply. By then, the leader has repeated its inquiry many times.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// `glockwork.v1.Silence`.
#[derive(Debug)]
pub(crate) struct SilenceService(pub(crate) Arc<ServiceContext>);

#[tonic::async_trait]
impl wire::silence_server::Silence for SilenceService {
    async fn inquire(
        &self,
        request: Request<wire::InquireRequest>,
    ) -> Result<Response<wire::InquireReply>, Status> {
        self.0.caller(&request)?.server()?;
        let inquiry = request.into_inner().sessions;
        let handle = self.0.handle()?;
        let needed = handle.tell(move |machine, now| machine.inquire(now, &inquiry));
        let needed = needed.await?.iter().map(|session| session.0).collect();
        Ok(Response::new(wire::InquireReply { needed }))
    }
}

impl ServiceContext {
    /// Queries a master, and passes the reply to this server's state machine. The state machine also handles a missing
    /// reply.
    pub(crate) async fn inquire(self: Arc<Self>, master: ServerId, inquiry: Inquiry) -> Option<()> {
        let mut client = SilenceClient::new(self.shared_channel(master).ok()?);
        let asking = timeout(
            ANSWER_WITHIN,
            client.inquire(wire::InquireRequest { sessions: inquiry }),
        );
        let reply = asking.await.ok()?.ok()?.into_inner();
        let needed = Vec::from_iter(reply.needed.into_iter().map(SessionId));
        let handle = self.handle().ok()?;
        handle
            .tell(move |machine, now| machine.inquiry_answered(now, master, &needed))
            .await
            .ok()
    }
}
