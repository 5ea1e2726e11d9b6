//! The gRPC service that shows the cluster's locks, waits and events. A method checks the caller's permissions, takes a
//! permit that limits concurrent requests, and merges all servers' replies, unless the request is `local` (from another
//! server). `Look::look` runs a closure on this server's state.

use std::sync::Arc;

use dlm_core::deadlock::Victim;
use dlm_core::{Epoch, LockId, SessionId, SlotId};
use glockwork_proto::wire::inspect_client::InspectClient;
use glockwork_proto::{WireError, convert, render, wire};
use glockwork_views::graph::part::{
    LEFT_OUT_KEY, ONE_RESOURCE_KEY, PATHS_KEY, RESOURCE_KEY, SUMMARY_KEY, WAITED_FOR_KEY,
};
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use super::ask::{others, programs};
use super::cycles::Cycles;
use super::graph::Scope;
use super::limiter::{Limiters, PageSender};
use super::{Look, caches, glocks, graph, locks, pieces, resource, wait_list, watch};
use crate::access::{Caller, Policy};
use crate::error::LookError;
use crate::limits::{GRAPH_BYTES_MAX, PATTERN_BYTES_MAX};
use crate::machine::{Input, Ordered};
use crate::view;
use crate::view::merge;

/// Servers get this multiple of the clients' request limits, because each forwards its own clients' requests.
const SERVERS_FACTOR: usize = 4;

/// Implements `glockwork.v1.Inspect`. `L` gives access to the server's state.
#[derive(Debug)]
pub(crate) struct InspectService<L> {
    look: L,
    /// If set, the identity of all callers, in place of their certificates. Only the web page's service sets it.
    caller: Option<Caller>,
    clients: Limiters,
    operators: Limiters,
    servers: Limiters,
    cycles: Arc<Cycles>,
}

impl<L: Look> InspectService<L> {
    #[must_use]
    pub(crate) fn new(look: L) -> Self {
        Self {
            look,
            caller: None,
            clients: Limiters::new(1),
            operators: Limiters::new(1),
            servers: Limiters::new(SERVERS_FACTOR),
            cycles: Arc::default(),
        }
    }

    /// Creates a service with all permissions for the web page, which does its own filtering.
    pub(crate) fn for_page(look: L) -> Self {
        let caller = Some(Policy::Everything.caller(&[]));
        Self {
            caller,
            ..Self::new(look)
        }
    }

    /// Returns the graph for the web page.
    pub(crate) async fn summary(&self, lockspace: &str) -> Result<graph::Reply, Status> {
        graph::of_cluster(&self.look, &Scope::summary(lockspace)).await
    }

    async fn caller<T: Sync>(&self, request: &Request<T>) -> Result<Caller, Status> {
        if let Some(caller) = &self.caller {
            return Ok(caller.clone());
        }
        let mut caller = self.look.caller(request.extensions())?;
        pieces::note_volumes(&self.look, &mut caller).await?;
        Ok(caller)
    }

    fn limiters(&self, caller: &Caller, local: bool) -> &Limiters {
        if local && caller.server().is_ok() {
            &self.servers
        } else if caller.sees_all() {
            &self.operators
        } else {
            &self.clients
        }
    }
}

fn pattern(bytes: Option<&[u8]>) -> Result<String, Status> {
    let text = bytes.and_then(|bytes| str::from_utf8(bytes).ok());
    match text.filter(|text| text.len() <= PATTERN_BYTES_MAX) {
        Some(text) => Ok(text.to_owned()),
        None => Err(Status::invalid_argument(format!(
            "give a pattern of at most {PATTERN_BYTES_MAX} bytes in UTF-8"
        ))),
    }
}

#[tonic::async_trait]
impl<L: Look> wire::waits_server::Waits for InspectService<L> {
    async fn list(
        &self,
        request: Request<wire::WaitsRequest>,
    ) -> Result<Response<wire::WaitsReply>, Status> {
        let (caller, request) = (self.caller(&request).await?, request.into_inner());
        caller.check_look_at(&request.lockspace)?;
        for text in [&request.resource, &request.path] {
            pattern(Some(text.as_bytes()))?;
        }
        let _permit = self.limiters(&caller, false).graphs.acquire().await?;
        wait_list::answer(&self.look, caller, &request)
            .await
            .map(Response::new)
    }
}

#[tonic::async_trait]
impl<L: Look> wire::failures_server::Failures for InspectService<L> {
    async fn list(
        &self,
        request: Request<wire::ListFailuresRequest>,
    ) -> Result<Response<wire::ListFailuresReply>, Status> {
        let caller = self.caller(&request).await?;
        caller.check_look()?;
        let _permit = self.limiters(&caller, true).short.acquire().await?;
        Ok(Response::new(super::failures::own(&self.look).await?))
    }
}

#[tonic::async_trait]
impl<L: Look> wire::inspect_server::Inspect for InspectService<L> {
    type LocksStream = ReceiverStream<Result<wire::LocksPage, Status>>;
    type GlocksStream = ReceiverStream<Result<wire::GlocksPage, Status>>;
    type WatchStream = watch::Stream;

    async fn graph(
        &self,
        request: Request<wire::GraphRequest>,
    ) -> Result<Response<wire::GraphReply>, Status> {
        let caller = self.caller(&request).await?;
        let (metadata, _, request) = request.into_parts();
        caller.check_look_at(&request.lockspace)?;
        let limiters = self.limiters(&caller, request.local);
        let given = metadata.get_bin(RESOURCE_KEY);
        let given = given.map(|given| pattern(given.to_bytes().as_deref().ok()));
        let scope = Scope {
            lockspace: request.lockspace,
            caller,
            pattern: given.transpose()?,
            waited_for: request.local && request.waited_for
                || metadata.contains_key(WAITED_FOR_KEY),
            summary: metadata.contains_key(SUMMARY_KEY),
            paths: true,
        };
        if let Some(name) = metadata.get_bin(ONE_RESOURCE_KEY) {
            let _permit = limiters.short.acquire().await?;
            let name = convert::resource_name(&name.to_bytes().unwrap_or_default());
            let name = name.map_err(LookError::Wire)?;
            let reply = resource::locks(&self.look, &scope, name, request.local).await?;
            return Ok(Response::new(reply));
        }
        let _permit = limiters.graphs.acquire().await?;
        let (reply, left_out) = match request.if_waited_us {
            _ if !request.local => graph::of_cluster(&self.look, &scope).await?,
            Some(us) if !pieces::somebody_waits(&self.look, us, request.anywhere).await? => {
                graph::Reply::default()
            }
            _ => graph::of_this_server(&self.look, &scope).await?,
        };
        let bytes = reply.encoded_len();
        if bytes > GRAPH_BYTES_MAX {
            return Err(LookError::Size { bytes }.into());
        }
        let mut reply = Response::new(reply);
        let left_out = MetadataValue::from_static(left_out.name());
        reply.metadata_mut().insert(LEFT_OUT_KEY, left_out);
        Ok(reply)
    }

    async fn status(
        &self,
        request: Request<wire::StatusRequest>,
    ) -> Result<Response<wire::StatusReply>, Status> {
        let (caller, local) = (self.caller(&request).await?, request.get_ref().local);
        caller.check_look()?;
        let _permit = self.limiters(&caller, local).short.acquire().await?;
        let mut others = others(&self.look, local).await?;
        let request = wire::StatusRequest { local: true };
        let asked =
            others.ask(|channel| async move { InspectClient::new(channel).status(request).await });
        let mut theirs = asked.await;
        let counts = pieces::count(&self.look).await?;
        let ours = self
            .look
            .look(move |machine, now| view::counts::status(machine, now, &counts));
        let mut ours = ours.await?;
        for reply in theirs.iter_mut().chain([&mut ours]) {
            others.cover(reply.coverage.take())?;
        }
        let mut merged = merge::status(ours, theirs);
        merged.coverage = Some(render::coverage(others.coverage));
        Ok(Response::new(merged))
    }

    async fn locks(
        &self,
        request: Request<wire::LocksRequest>,
    ) -> Result<Response<Self::LocksStream>, Status> {
        let (caller, request) = (self.caller(&request).await?, request.into_inner());
        caller.check_look_at(&request.lockspace)?;
        let limiters = self.limiters(&caller, request.local);
        let pages = locks::begin(self.look.clone(), request, caller, limiters).await?;
        Ok(Response::new(pages))
    }

    async fn glocks(
        &self,
        request: Request<wire::GlocksRequest>,
    ) -> Result<Response<Self::GlocksStream>, Status> {
        let (caller, request) = (self.caller(&request).await?, request.into_inner());
        caller.check_look_at(&request.lockspace)?;
        let (pages, stream) = mpsc::channel(1);
        let pages = PageSender::acquire(&self.limiters(&caller, request.local).long, pages).await?;
        let lockspaces = pieces::lockspaces(&self.look, &request.lockspace, &caller).await?;
        let others = others(&self.look, request.local).await?;
        let state = self.look.look(|machine, _| machine.state().clone()).await?;
        let targets = glocks::targets(&state, &lockspaces, &request)?;
        let look = self.look.clone();
        tokio::spawn(glocks::collect(look, targets, others.all, pages));
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn lockspaces(
        &self,
        request: Request<wire::LockspacesRequest>,
    ) -> Result<Response<wire::LockspacesReply>, Status> {
        let (caller, local) = (self.caller(&request).await?, request.get_ref().local);
        caller.check_look()?;
        let _permit = self.limiters(&caller, local).short.acquire().await?;
        let mut others = others(&self.look, local).await?;
        let asked = others.ask(|channel| {
            let mut client = InspectClient::new(channel).max_decoding_message_size(GRAPH_BYTES_MAX);
            let request = wire::LockspacesRequest { local: true };
            async move { client.lockspaces(request).await }
        });
        let mut theirs = asked.await;
        let counts = pieces::count(&self.look).await?;
        let state = self.look.look(|machine, _| machine.state().clone()).await?;
        let mut ours = view::counts::lockspaces(&state, &counts);
        for reply in theirs.iter_mut().chain([&mut ours]) {
            others.cover(reply.coverage.take())?;
        }
        let mut merged = merge::lockspaces(ours, theirs);
        merged.coverage = Some(render::coverage(others.coverage));
        Ok(Response::new(merged))
    }

    async fn caches(
        &self,
        request: Request<wire::CachesRequest>,
    ) -> Result<Response<wire::CachesReply>, Status> {
        let (caller, request) = (self.caller(&request).await?, request.into_inner());
        caller.check_look_at("")?;
        let limiters = self.limiters(&caller, request.local);
        let _permit = limiters.graphs.acquire().await?;
        let mut caches = caches::collect(&self.look, request).await?;
        caches.caches.retain(|one| caller.sees(&one.lockspace));
        Ok(Response::new(render::caches_reply(caches)))
    }

    async fn programs(
        &self,
        request: Request<wire::ProgramsRequest>,
    ) -> Result<Response<wire::ProgramsReply>, Status> {
        let (caller, (metadata, _, request)) = (self.caller(&request).await?, request.into_parts());
        caller.check_look_at("")?;
        let _permit = self.limiters(&caller, false).graphs.acquire().await?;
        if let Some(volume) = metadata.get_bin(PATHS_KEY) {
            let volume = pattern(volume.to_bytes().as_deref().ok())?;
            // The mounts are also members of the nodes' lockspace, which every local user may inspect.
            caller.check_trusted("list the paths of files")?;
            caller.check_look_at(&volume)?;
            let programs = graph::paths(&self.look, volume).await?;
            return Ok(Response::new(wire::ProgramsReply { programs }));
        }
        let programs = programs(&self.look, request.sessions).await?;
        Ok(Response::new(programs))
    }

    async fn watch(
        &self,
        request: Request<wire::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (caller, request) = (self.caller(&request).await?, request.into_inner());
        caller.check_look_at(&request.lockspace)?;
        pattern(Some(request.resource.as_bytes()))?;
        let watches = Arc::clone(&self.limiters(&caller, request.local).watches);
        let permit = watches.try_acquire_owned();
        let permit = permit.map_err(|_| LookError::Watches)?;
        let cycles = (!request.local).then(|| self.cycles.watch(&self.look));
        let stream = watch::begin(self.look.clone(), request, caller, cycles, permit).await?;
        Ok(Response::new(stream))
    }

    async fn history(
        &self,
        request: Request<wire::HistoryRequest>,
    ) -> Result<Response<wire::HistoryReply>, Status> {
        let (caller, request) = (self.caller(&request).await?, request.into_inner());
        caller.check_look_at(&request.lockspace)?;
        let limiters = self.limiters(&caller, request.local);
        let _permit = limiters.short.acquire().await?;
        let reply = resource::history(&self.look, request).await?;
        Ok(Response::new(reply))
    }

    async fn end_wait(
        &self,
        request: Request<wire::EndWaitRequest>,
    ) -> Result<Response<wire::EndWaitReply>, Status> {
        self.look.caller(request.extensions())?.server()?;
        let request = request.into_inner();
        let number = request.slot;
        let slot = SlotId::new(number).ok_or(LookError::Wire(WireError::Slot { number }))?;
        let victim = Victim {
            session: SessionId(request.session),
            lock: LockId(request.lock),
            serial: request.serial,
        };
        let epoch = Epoch(request.epoch);
        let order = move |order| Input::EndWait {
            order,
            slot,
            epoch,
            victim,
        };
        match self.look.order(order).await? {
            Ordered::Refused(why) => Err(LookError::Order(why).into()),
            outcome => {
                let ended = outcome == Ordered::WaitEnded;
                Ok(Response::new(wire::EndWaitReply { ended }))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{PATTERN_BYTES_MAX, pattern};

    #[test]
    fn a_pattern_over_the_limit_is_an_invalid_argument() {
        let bytes = [b'a'; PATTERN_BYTES_MAX + 1];
        assert!(pattern(Some(&bytes[1..])).is_ok());
        let refused = pattern(Some(&bytes)).expect_err("too long");
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
    }
}
