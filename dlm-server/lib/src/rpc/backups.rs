//! Carries copies of locks between this server's state machine and those of the other lock servers.
//!
//! A client waits for each copy, so the copies avoid the overhead of HTTP/2. They travel over a *server link*, which has
//! the records of the plain link (`glockwork_proto::plain`). A server sends its requests over a link that it has opened,
//! and the replies come back over that link. Each reply then carries TCP's acknowledgement of its request, so a copy
//! takes two packets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dlm_core::ServerId;
use dlm_core::cluster::Endpoint;
use glockwork_net::{Accepted, Io};
use glockwork_proto::fault_injection::Member;
use glockwork_proto::internal::backup::{self, BackupMessage};
use glockwork_proto::{PEER_MESSAGE_BYTES_MAX, plain, wire};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use tonic::{Request, Status};
use tracing::debug;

use super::context::{LinkQueue, Running, ServiceContext, invalid_argument};
use crate::gate;
use crate::limits::HELLO_WAIT_MAX;
use crate::runtime::SERVER_LINK_PROBES;

/// Further messages to a server are dropped while this many are unsent. The state machine sends them again.
const QUEUED_MAX: usize = 1024;

/// How long a server that has refused a link is not dialled again.
const REFUSED_PAUSE: Duration = Duration::from_millis(250);

type Outgoing = Result<wire::BackupFrame, Status>;
type Link<T> = plain::Link<T, wire::BackupFrame, ReceiverStream<Outgoing>>;

fn link<T: Io>(socket: T, outgoing: mpsc::Receiver<Outgoing>) -> Link<T> {
    Link::new(socket, ReceiverStream::new(outgoing), SERVER_LINK_PROBES)
        .with_record_bytes_max(PEER_MESSAGE_BYTES_MAX)
}

impl ServiceContext {
    /// Serves a link that another server has opened, until the link ends.
    pub(crate) async fn serve_server_link(self: Arc<Self>, connection: Accepted<gate::Caller>) {
        let mut request = Request::new(());
        request.extensions_mut().insert(connection.connect_info());
        let (queue, outgoing) = mpsc::channel(QUEUED_MAX);
        let mut link = link(connection, outgoing);
        if let Err(status) = self.read_requests(&request, &mut link, &queue).await {
            let _ = queue.try_send(Err(status));
        }
        link.close().await;
    }

    async fn read_requests<T: Io>(
        &self,
        request: &Request<()>,
        link: &mut Link<T>,
        queue: &LinkQueue,
    ) -> Result<(), Status> {
        self.caller(request)?.server()?;
        let running = self.running()?;
        let first = timeout(HELLO_WAIT_MAX, link.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no frame came in time"))??;
        let Some(first) = first else {
            return Ok(());
        };
        check_cluster(&running, &first)?;
        let from = ServerId(first.server);
        gate::Caller::of(request).is(Member::Server(from)).await?;
        {
            let mut queues = self.reply_queues.lock();
            queues.retain(|_, queue| !queue.is_closed());
            queues.insert(from, queue.clone());
        }
        deliver(&running, first).await?;
        read(&running, link).await
    }

    async fn keep_server_link(
        &self,
        (to, endpoint): &(ServerId, Endpoint),
        outgoing: mpsc::Receiver<Outgoing>,
    ) -> Result<(), Status> {
        let opened = self.channels.server_link(*to, endpoint).await;
        let Some(socket) = opened.map_err(Status::unavailable)? else {
            sleep(REFUSED_PAUSE).await;
            return Err(Status::unavailable("the server refused the link"));
        };
        let mut link = link(socket, outgoing);
        read(&self.running()?, &mut link).await
    }
}

/// Passes a link's frames to the event loop, until the link ends.
async fn read<T: Io>(running: &Running, link: &mut Link<T>) -> Result<(), Status> {
    while let Some(frame) = link.message().await? {
        deliver(running, frame).await?;
    }
    Ok(())
}

fn check_cluster(running: &Running, frame: &wire::BackupFrame) -> Result<(), Status> {
    if frame.cluster[..] != running.identity.cluster.0.to_be_bytes() {
        let why = "the caller belongs to another cluster; correct the address";
        return Err(Status::failed_precondition(why));
    }
    Ok(())
}

async fn deliver(running: &Running, frame: wire::BackupFrame) -> Result<(), Status> {
    check_cluster(running, &frame)?;
    for item in frame.items {
        let message = BackupMessage::decode(item).map_err(invalid_argument)?;
        let from = ServerId(frame.server);
        running.handle.backup_message(from, message).await?;
    }
    Ok(())
}

/// Sends the state machine's messages. A request opens a link to its server, unless one is open.
#[derive(Debug)]
pub(crate) struct BackupStreams {
    context: Arc<ServiceContext>,
    cluster: u128,
    request_queues: BTreeMap<ServerId, LinkQueue>,
    links: JoinSet<()>,
}

impl BackupStreams {
    pub(crate) fn new(context: Arc<ServiceContext>, cluster: u128) -> Self {
        Self {
            context,
            cluster,
            request_queues: BTreeMap::new(),
            links: JoinSet::new(),
        }
    }

    /// Sends a message. It is lost if the server cannot be reached.
    pub(crate) fn send(&mut self, to: ServerId, message: BackupMessage) {
        let is_reply = message.is_reply();
        let frame = backup::frame(self.cluster, self.context.server.0, message);
        let put = |queues: &BTreeMap<ServerId, LinkQueue>| {
            if let Some(queue) = queues.get(&to) {
                let _ = queue.try_send(Ok(frame));
            }
        };
        if is_reply {
            return put(&self.context.reply_queues.lock());
        }
        if self
            .request_queues
            .get(&to)
            .is_none_or(LinkQueue::is_closed)
        {
            self.open(to);
        }
        put(&self.request_queues);
    }

    #[cold]
    fn open(&mut self, to: ServerId) {
        while self.links.try_join_next().is_some() {}
        self.request_queues.retain(|_, queue| !queue.is_closed());
        let others = self.context.others.borrow();
        let Some(other) = others.iter().find(|(server, _)| *server == to).cloned() else {
            return;
        };
        let (queue, outgoing) = mpsc::channel(QUEUED_MAX);
        self.request_queues.insert(to, queue);
        let context = Arc::clone(&self.context);
        self.links.spawn(async move {
            if let Err(status) = context.keep_server_link(&other, outgoing).await {
                debug!(server = to.0, "the link for lock copies ended: {status}");
            }
        });
    }
}
