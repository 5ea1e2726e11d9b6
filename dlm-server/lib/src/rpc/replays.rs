//! Passes the progress of a journal replay to the leader's state machine.

use std::sync::Arc;

use dlm_core::SessionId;
use dlm_core::call::Call;
use glockwork_proto::{convert, wire};
use tonic::{Request, Response, Status};

use super::context::{ServiceContext, invalid_argument};

/// `glockwork.v1.Replays`.
#[derive(Debug)]
pub(crate) struct ReplaysService(pub(crate) Arc<ServiceContext>);

#[tonic::async_trait]
impl wire::replays_server::Replays for ReplaysService {
    async fn progress(
        &self,
        request: Request<wire::ReplayProgress>,
    ) -> Result<Response<wire::ReplayProgressReply>, Status> {
        let (caller, progress) = (self.0.session_caller(&request)?, request.into_inner());
        // The caller authenticates its session in the same way as for a keepalive.
        let proof = convert::call_keep_alive(wire::KeepAliveRequest {
            session: progress.session,
            nonce: progress.nonce,
        });
        let Call::KeepAlive { session, nonce } =
            caller.of_its_own(proof.map_err(invalid_argument)?)
        else {
            return Err(Status::internal("a keepalive has become another call"));
        };
        let (dead, bytes) = (
            SessionId(progress.dead),
            [progress.read_bytes, progress.written_bytes],
        );
        let handle = self.0.handle()?;
        let noting = handle.tell(move |machine, _| {
            machine.note_replay_progress((session, nonce), dead, bytes);
            let leads = machine.leader() == Some(machine.server());
            (!leads).then(|| {
                machine
                    .leaders_endpoint()
                    .map(|at| at.to_string())
                    .unwrap_or_default()
            })
        });
        let leader = noting.await?;
        Ok(Response::new(wire::ReplayProgressReply { leader }))
    }
}
