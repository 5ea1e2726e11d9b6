//! The TCP echo, a baseline of the benchmark. It sends as many bytes as the gRPC echo without any protocol, and so
//! shows the kernel's share of a round trip.

use std::io;

use dlm_locks::Mode;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::clients::LockClient;
use crate::grpc;

/// The bytes of the HTTP/2 frame header and the gRPC message prefix.
const HEADS: usize = 9 + 5;

/// Returns the bytes of a request and of its reply.
fn sizes() -> (usize, usize) {
    let (request, answer) = (grpc::request(), grpc::answer());
    (HEADS + request.encoded_len(), HEADS + answer.encoded_len())
}

/// Accepts connections and serves each in its own task.
pub(crate) async fn serve(listener: TcpListener) -> io::Result<()> {
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        tokio::spawn(answer(socket));
    }
}

/// Replies to every request until the client disconnects.
async fn answer(mut socket: TcpStream) -> io::Result<()> {
    let (request, answer) = sizes();
    let (mut request, answer) = (vec![0; request], vec![0; answer]);
    loop {
        socket.read_exact(&mut request).await?;
        socket.write_all(&answer).await?;
    }
}

pub(crate) struct EchoClient {
    socket: TcpStream,
    request: Vec<u8>,
    answer: Vec<u8>,
}

impl EchoClient {
    pub(crate) async fn open(address: &str) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (request, answer) = sizes();
        Ok(Self {
            socket,
            request: vec![0; request],
            answer: vec![0; answer],
        })
    }

    async fn round_trip(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.request).await?;
        self.socket.read_exact(&mut self.answer).await.map(drop)
    }
}

impl LockClient for EchoClient {
    type Handle = ();

    async fn lock(&mut self, _name: u32, _mode: Mode) -> io::Result<()> {
        self.round_trip().await
    }

    async fn unlock(&mut self, (): ()) -> io::Result<()> {
        self.round_trip().await
    }
}
