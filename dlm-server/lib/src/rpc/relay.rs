//! Relays gRPC requests for a client that cannot reach another lock server directly, or does not trust it yet.
//!
//! The request's path names the target ([`relay`]), which must be a running server of this cluster. The body is
//! forwarded without being parsed.
//!
//! A relayed request must not gain the permissions of the relaying server. The first relay therefore attaches the
//! client's certificate or untrusted user, and **the target checks the client's own permissions**, exactly as for a
//! direct request. The target accepts an attached identity only from another server.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use dlm_core::ServerId;
use glockwork_net::ConnectInfo;
use glockwork_net::user::UntrustedUser;
use glockwork_proto::fault_injection::Member;
use glockwork_proto::internal::carriers::keys::{CERTIFICATE_KEY, RELAY_KEY, USER_KEY};
use glockwork_proto::internal::relay;
use hyper::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::server::NamedService;
use tonic::service::Routes;

use super::context::ServiceContext;
use crate::gate;
use crate::runtime::reason;

/// The request extension that identifies the server that relayed the request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RelayedBy(pub(super) ServerId);

#[derive(Clone, Debug)]
pub(crate) struct RelayService {
    pub(crate) context: Arc<ServiceContext>,
    /// The services that a relayed request can reach here.
    pub(crate) routes: Routes,
}

impl NamedService for RelayService {
    const NAME: &'static str = relay::SERVICE;
}

impl Service<Request<Body>> for RelayService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let passing = self.clone().pass_on(request);
        Box::pin(async { Ok(passing.await.unwrap_or_else(Status::into_http)) })
    }
}

impl RelayService {
    async fn pass_on(mut self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (mut head, body) = request.into_parts();
        let malformed =
            || Status::invalid_argument("the path names no server and method to relay to");
        let path = relay::parse(head.uri.path()).ok_or_else(malformed)?;
        let mut metadata = MetadataMap::from_headers(head.headers);
        let from = metadata
            .get(RELAY_KEY)
            .and_then(|it| it.to_str().ok()?.parse().ok().map(ServerId));
        let caller = self.context.access.authorized(&head.extensions)?;
        let info = head.extensions.get_mut::<ConnectInfo<gate::Caller>>();
        let info = info.ok_or_else(|| Status::internal("the request has no connection"))?;
        if from.is_some() {
            // A denial would end the client's session, although the client is not the cause.
            caller
                .server()
                .map_err(|error| Status::unavailable(error.to_string()))?;
            read_identity(&metadata, info);
        } else {
            caller.check_look()?;
        }
        if let Some(sender) = from
            .map(Member::Server)
            .or_else(|| path.session.map(Member::Session))
        {
            info.socket.is(sender).await?;
        }
        let (handle, target) = (self.context.handle()?, path.target);
        let next = handle.look(move |machine, _| machine.next_hop(&target, from.is_some()));
        let unknown = || Status::unavailable("no running server has the address to relay to");
        let next = next.await?.ok_or_else(unknown)?;
        if next == self.context.server {
            (head.uri, head.headers) = (path.method, metadata.into_headers());
            if let Some(from) = from {
                head.extensions.insert(RelayedBy(from));
            }
            let Ok(response) = self.routes.call(Request::from_parts(head, body)).await;
            return Ok(response);
        }
        metadata.insert(RELAY_KEY, self.context.server.0.into());
        attach_identity(info, &mut metadata);
        head.headers = metadata.into_headers();
        let mut channel = self.context.shared_channel(next)?;
        let failed = |error| {
            Status::unavailable(format!(
                "cannot relay to server {}: {}",
                next.0,
                reason(&error)
            ))
        };
        poll_fn(|context| channel.poll_ready(context))
            .await
            .map_err(failed)?;
        channel
            .call(Request::from_parts(head, body))
            .await
            .map_err(failed)
    }
}

/// Replaces any identity in the metadata with the caller's.
fn attach_identity(info: &ConnectInfo<gate::Caller>, metadata: &mut MetadataMap) {
    match &info.certificate {
        Some(bytes) => metadata.insert_bin(CERTIFICATE_KEY, MetadataValue::from_bytes(bytes)),
        None => metadata.remove_bin(CERTIFICATE_KEY),
    };
    match info.untrusted_user {
        Some(UntrustedUser(Some(user))) => metadata.insert(USER_KEY, user.into()),
        Some(UntrustedUser(None)) => {
            metadata.insert(USER_KEY, MetadataValue::from_static("unknown"))
        }
        None => metadata.remove(USER_KEY),
    };
}

/// Replaces the relaying server's identity with the identity that it has attached.
fn read_identity(metadata: &MetadataMap, info: &mut ConnectInfo<gate::Caller>) {
    let bytes = metadata
        .get_bin(CERTIFICATE_KEY)
        .and_then(|it| it.to_bytes().ok());
    info.certificate = bytes.map(|bytes| Arc::new(bytes.to_vec().into()));
    info.untrusted_user = metadata
        .get(USER_KEY)
        .map(|user| UntrustedUser(user.to_str().ok().and_then(|it| it.parse().ok())));
}
