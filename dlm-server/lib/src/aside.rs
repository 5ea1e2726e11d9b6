//! Runs the lock server's inspection requests (status, listings, graphs) on a thread of their own, aside from locking.
//!
//! Locks, leases and their connections share another thread. For inspection, that thread only copies bounded pieces out
//! of its tables and writes encoded bytes to sockets. Sorting, merging, encoding, drawing and freeing happen here.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use glockwork_proto::FRAME_BYTES_MAX;
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Bytes, Frame};
use hyper::{Request, Response};
use parking_lot::Mutex;
use rustix::process::{getpriority_process, setpriority_process};
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, block_in_place};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;

/// The maximum size of a piece of a reply. The lock thread encrypts and writes one piece at a time.
const PIECE_BYTES_MAX: usize = 64 << 10;

/// How long a reply is kept for a client that does not read: long enough for a person with a pager.
const UNREAD_MAX: Duration = Duration::from_secs(600);

/// How long an unread message of many megabytes is kept. A client can use such a message only once it has all of it.
const LARGE_UNREAD_MAX: Duration = Duration::from_secs(10);

/// Added to this thread's nice value. If CPUs are scarce, it gets a third of the lock thread's CPU share.
const NICER_BY: i32 = 5;

/// Starts the thread if it is not running yet. All servers of a process share it.
pub(crate) fn start() -> io::Result<Handle> {
    static RUNTIME: Mutex<Option<Runtime>> = Mutex::new(None);
    let mut runtime = RUNTIME.lock();
    if let Some(runtime) = &*runtime {
        return Ok(runtime.handle().clone());
    }
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).thread_name("looks").enable_all();
    // On Linux, the nice value is per thread. Inspection also works if it cannot be set.
    let nice = getpriority_process(None).unwrap_or(0) + NICER_BY;
    builder.on_thread_start(move || {
        let _ = setpriority_process(None, nice);
    });
    Ok(runtime.insert(builder.build()?).handle().clone())
}

/// Runs a future on the inspection thread. Dropping the returned future cancels it.
pub(crate) async fn run<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    let mut task = JoinSet::new();
    task.spawn_on(work, &start().expect("a server starts the thread first"));
    task.join_all().await.remove(0)
}

/// Runs a long computation without blocking other inspection requests.
pub(crate) fn compute<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => block_in_place(work),
        // A program may run our services on a runtime of its own.
        _ => work(),
    }
}

/// A gRPC service whose calls are decoded, handled and encoded on the inspection thread.
#[derive(Clone, Debug)]
pub(crate) struct Aside<S> {
    service: S,
    method: &'static str,
}

impl<S> Aside<S> {
    /// Runs every method on the inspection thread.
    pub(crate) const fn all(service: S) -> Self {
        Self::only("", service)
    }

    /// Runs only the methods whose paths end with `method` on the inspection thread.
    pub(crate) const fn only(method: &'static str, service: S) -> Self {
        Self { service, method }
    }
}

impl<S: NamedService> NamedService for Aside<S> {
    const NAME: &'static str = S::NAME;
}

type Answering = BoxFuture<Response<Body>, Infallible>;

impl<S> Service<Request<Body>> for Aside<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = Answering>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answering;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Answering {
        if !request.uri().path().ends_with(self.method) {
            return self.service.call(request);
        }
        let answering = self.service.call(request);
        Box::pin(run(async { Ok(answering.await?.map(Encoded::of)) }))
    }
}

type Piece = Result<Frame<Bytes>, Status>;

/// A body that a task on the inspection thread polls, because tonic encodes a message when its body is polled.
struct Encoded {
    /// `None` marks the end.
    pieces: mpsc::Receiver<Option<Piece>>,
    _task: JoinSet<Option<()>>,
}

impl Encoded {
    fn of(body: Body) -> Body {
        if body.is_end_stream() {
            return body;
        }
        let (to, pieces) = mpsc::channel(2);
        let mut _task = JoinSet::new();
        _task.spawn(encode(body, to));
        Body::new(Self { pieces, _task })
    }
}

async fn encode(mut body: Body, to: mpsc::Sender<Option<Piece>>) -> Option<()> {
    while let Some(mut frame) = body.frame().await {
        if let Ok(Some(bytes)) = frame.as_mut().map(Frame::data_mut) {
            let is_large = bytes.len() > FRAME_BYTES_MAX;
            let patience = if is_large {
                LARGE_UNREAD_MAX
            } else {
                UNREAD_MAX
            };
            for piece in bytes.chunks(PIECE_BYTES_MAX) {
                // Copy, because a slice would keep the whole message alive and make the lock thread free it.
                let piece = Frame::data(Bytes::copy_from_slice(piece));
                to.send_timeout(Some(Ok(piece)), patience).await.ok()?;
            }
        } else {
            to.send(Some(frame)).await.ok()?;
        }
    }
    to.send(None).await.ok()
}

impl HttpBody for Encoded {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Piece>> {
        let given_up = || Some(Err(Status::cancelled("the caller has left")));
        Poll::Ready(ready!(self.pieces.poll_recv(context)).unwrap_or_else(given_up))
    }
}
