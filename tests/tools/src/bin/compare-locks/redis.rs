//! The benchmark's client and server setup for Redis locks. A client sets a key if it is absent, with a secret token
//! and an expiry time. Deleting the key requires the token.
//!
//! The lock lives only in one server's memory. A holder that outlasts the expiry loses the lock without notice. There
//! is no wait queue; clients poll. Persistence is turned off.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use dlm_locks::Mode;
use glockwork_bench::host::free_addresses;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::daemons::Daemons;
use crate::in_order::InOrder;

/// A lock's expiry time.
const HELD_MS: &[u8] = b"30000";
/// Deletes the key if it still has the holder's token.
const RELEASE: &[u8] =
    b"if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call('DEL', KEYS[1])";

/// Starts a server, and connects the clients.
pub(super) async fn start(
    daemons: &mut Daemons,
    program: &Path,
    clients: usize,
) -> io::Result<Vec<Client>> {
    let address = free_addresses(1)?[0];
    let port = address.port().to_string();
    let mut server = Command::new(program);
    server.args(["--bind", "127.0.0.1", "--port", &port]);
    daemons.start(server.args(["--save", "", "--appendonly", "no"]))?;
    let mut all = vec![daemons.ready(async || Client::open(address).await).await?];
    while all.len() < clients {
        all.push(Client::open(address).await?);
    }
    Ok(all)
}

/// One connection.
pub(super) struct Client {
    socket: BufReader<TcpStream>,
    /// The SHA-1 of the release script.
    release: Vec<u8>,
    /// Buffers for a lock's key and token. The token's first half identifies the client, its second half the request.
    key: Vec<u8>,
    token: [u8; 16],
    /// Counts of lock requests and of their replies.
    asked: u64,
    answered: u64,
    /// The send buffer.
    requests: Vec<u8>,
    answer: Vec<u8>,
}

impl Client {
    async fn open(address: SocketAddr) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut token = [0; 16];
        rustix::rand::getrandom(&mut token, rustix::rand::GetRandomFlags::empty())?;
        let mut client = Self {
            socket: BufReader::new(socket),
            release: Vec::new(),
            key: Vec::new(),
            token,
            asked: 0,
            answered: 0,
            requests: Vec::new(),
            answer: Vec::new(),
        };
        queue(&mut client.requests, &[b"SCRIPT", b"LOAD", RELEASE]);
        client.send().await?;
        client.answer().await?;
        // The length line is followed by the hash and CRLF.
        client.release = vec![0; 40];
        client.socket.read_exact(&mut client.release).await?;
        client.socket.read_exact(&mut [0; 2]).await?;
        Ok(client)
    }

    /// Fills the key and token buffers.
    fn set_key_and_token(&mut self, name: u32, number: u64) {
        self.key.clear();
        write!(self.key, "lock {name}").expect("writing to a vector");
        self.token[8..].copy_from_slice(&number.to_le_bytes());
    }

    async fn answer(&mut self) -> io::Result<&[u8]> {
        self.answer.clear();
        self.socket.read_until(b'\n', &mut self.answer).await?;
        match self.answer.strip_suffix(b"\r\n") {
            None => Err(io::ErrorKind::UnexpectedEof.into()),
            Some([b'-', error @ ..]) => Err(io::Error::other(
                String::from_utf8_lossy(error).into_owned(),
            )),
            Some(answer) => Ok(answer),
        }
    }
}

impl InOrder for Client {
    /// The lock's name and the request's number.
    type Handle = (u32, u64);

    fn queue_lock(&mut self, name: u32, _mode: Mode) {
        self.asked += 1;
        self.set_key_and_token(name, self.asked);
        let set: [&[u8]; 6] = [b"SET", &self.key, &self.token, b"NX", b"PX", HELD_MS];
        queue(&mut self.requests, &set);
    }

    fn queue_unlock(&mut self, (name, number): (u32, u64)) {
        self.set_key_and_token(name, number);
        let run: [&[u8]; 5] = [b"EVALSHA", &self.release, b"1", &self.key, &self.token];
        queue(&mut self.requests, &run);
    }

    async fn send(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.requests).await?;
        self.requests.clear();
        Ok(())
    }

    async fn read_grant(&mut self, name: u32, _mode: Mode) -> io::Result<(u32, u64)> {
        self.answered += 1;
        match self.answer().await? {
            b"+OK" => Ok((name, self.answered)),
            _ => Err(io::Error::other("another client holds the lock")),
        }
    }

    async fn read_unlock_reply(&mut self) -> io::Result<()> {
        match self.answer().await? {
            b":1" => Ok(()),
            _ => Err(io::Error::other("the lock expired while it was held")),
        }
    }

    fn has_more(&self) -> bool {
        !self.socket.buffer().is_empty()
    }
}

/// Appends a command as an array of bulk strings.
fn queue(requests: &mut Vec<u8>, words: &[&[u8]]) {
    let head = |requests: &mut Vec<u8>, kind: u8, count: usize| {
        requests.push(kind);
        requests.extend_from_slice(count.to_string().as_bytes());
        requests.extend_from_slice(b"\r\n");
    };
    head(requests, b'*', words.len());
    for word in words {
        head(requests, b'$', word.len());
        requests.extend_from_slice(word);
        requests.extend_from_slice(b"\r\n");
    }
}
