//! The gRPC service by which a client renews its session's lease, with keepalives over a stream that stays open.

use std::pin::Pin;
use std::sync::Arc;

use dlm_core::SessionId;
use glockwork_net::{Paced, Turns};
use glockwork_proto::call::OtherCall;
use glockwork_proto::cluster::Answer;
use glockwork_proto::{convert, render, wire};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tokio_stream::{Stream, StreamExt, once};
use tonic::{Request, Response, Status, Streaming};

use super::context::{ServiceContext, garbled};
use crate::gate;

/// `glockwork.v1.Lease`.
#[derive(Debug)]
pub(crate) struct LeaseService {
    context: Arc<ServiceContext>,
    /// Closed when the server stops. That ends all streams, which would otherwise keep their connections open.
    running: watch::Receiver<bool>,
    /// Wakes the streams a few at a time.
    turns: Turns,
}

impl LeaseService {
    pub(crate) fn new(context: Arc<ServiceContext>, running: watch::Receiver<bool>) -> Self {
        let turns = Turns::default();
        Self {
            context,
            running,
            turns,
        }
    }
}

type Replies = Pin<Box<dyn Stream<Item = Result<wire::KeepAliveReply, Status>> + Send>>;

#[tonic::async_trait]
impl wire::lease_server::Lease for LeaseService {
    type KeepAliveStream = Paced<Replies>;

    async fn keep_alive(
        &self,
        request: Request<Streaming<wire::KeepAliveRequest>>,
    ) -> Result<Response<Paced<Replies>>, Status> {
        let caller = self.context.member(&request)?;
        let (context, sender) = (Arc::clone(&self.context), gate::Caller::of(&request));
        let shared = Arc::new((context, caller, sender));
        let stopped = WatchStream::new(self.running.clone()).filter_map(|_| None);
        let requests = request.into_inner().map(Some).chain(once(None));
        let requests = requests.merge(stopped.chain(once(None)));
        let replies = requests.map_while(|next| next).then(move |request| {
            let shared = Arc::clone(&shared);
            async move {
                let ((context, caller, sender), request) = (&*shared, request?);
                context
                    .tie_to_session(sender, SessionId(request.session))
                    .await?;
                let asked = convert::call_keep_alive(request).map_err(garbled)?;
                let answer = Answer::try_from(context.call_as(caller, asked, 0).await?);
                let answer =
                    answer.map_err(|error: OtherCall| Status::internal(error.to_string()))?;
                Ok(render::keepalive_reply(answer))
            }
        });
        Ok(Response::new(self.turns.pace(Box::pin(replies))))
    }
}
