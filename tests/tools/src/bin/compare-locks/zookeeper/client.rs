//! The benchmark's minimal ZooKeeper client, which follows ZooKeeper's lock recipes. A lock is a directory that serves
//! as a queue: each request creates an ephemeral sequential node in it, and waits until no earlier node conflicts.

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use dlm_locks::Mode;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::jute::{Reader, Writer};
use crate::failover::FailoverClient;
use crate::in_order::{InOrder, Pipeline};

/// The session timeout: eleven days.
pub(super) const SESSION_MS: i32 = 1_000_000_000;

/// Kinds of requests.
const CREATE: i32 = 1;
const DELETE: i32 = 2;
const GET_DATA: i32 = 4;
const GET_CHILDREN: i32 = 8;
/// Kinds of nodes.
const PERSISTENT: i32 = 0;
const EPHEMERAL_SEQUENTIAL: i32 = 3;
/// The request number that marks a watch notification.
const EVENT: i32 = -1;
/// Errors.
const NO_NODE: i32 = -101;
const NODE_EXISTS: i32 = -110;
/// The name prefixes of readers' and writers' nodes.
const READS: &str = "r";
const WRITES: &str = "w";

/// One session.
pub(crate) struct Client {
    servers: Arc<[SocketAddr]>,
    /// The index of the connected server.
    at: usize,
    socket: BufReader<TcpStream>,
    session: i64,
    password: Vec<u8>,
    /// The number of the last request.
    number: i32,
    /// The watched predecessor node was deleted.
    woken: bool,
    requests: Vec<u8>,
    answer: Vec<u8>,
}

async fn connect(address: SocketAddr) -> io::Result<BufReader<TcpStream>> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    Ok(BufReader::new(socket))
}

fn failed(error: i32) -> io::Error {
    io::Error::other(format!("it replied with error {error}"))
}

/// Returns the path of a lock's queue.
fn directory(name: u32) -> String {
    format!("/lock{name}")
}

/// Splits a node's name into its prefix and its sequence number.
fn split_name(name: &str) -> io::Result<(&str, &str)> {
    Ok(name.split_at_checked(1).ok_or(io::ErrorKind::InvalidData)?)
}

impl Client {
    pub(super) async fn open(servers: Arc<[SocketAddr]>, at: usize) -> io::Result<Self> {
        let mut client = Self {
            socket: connect(servers[at]).await?,
            servers,
            at,
            session: 0,
            password: vec![0; 16],
            number: 0,
            woken: false,
            requests: Vec::new(),
            answer: Vec::new(),
        };
        client.handshake().await?;
        Ok(client)
    }

    /// Starts a session, or resumes the current one.
    async fn handshake(&mut self) -> io::Result<()> {
        // Protocol version, last transaction seen, timeout, session, password, read-only flag.
        let hello = Writer::default().int(0).long(0).int(SESSION_MS);
        let hello = hello.long(self.session).bytes(&self.password).flag(false);
        self.requests.clear();
        hello.end(&mut self.requests);
        self.send().await?;
        self.read().await?;
        let mut answer = Reader(&self.answer);
        let (_version, timeout_ms, session) = (answer.int()?, answer.int()?, answer.long()?);
        if timeout_ms <= 0 {
            return Err(io::Error::other("the session has ended"));
        }
        (self.session, self.password) = (session, answer.bytes()?.to_owned());
        Ok(())
    }

    fn queue(&mut self, kind: i32, rest: impl FnOnce(Writer) -> Writer) {
        self.number += 1;
        rest(Writer::default().int(self.number).int(kind)).end(&mut self.requests);
    }

    fn queue_create(&mut self, path: &str, kind: i32) {
        const ALL_RIGHTS: i32 = 31;
        self.queue(CREATE, |create| {
            let create = create.bytes(path.as_bytes()).bytes(b"");
            let create = create
                .int(1)
                .int(ALL_RIGHTS)
                .bytes(b"world")
                .bytes(b"anyone");
            create.int(kind)
        });
    }

    fn queue_delete(&mut self, path: &str) {
        const ANY_VERSION: i32 = -1;
        self.queue(DELETE, |delete| {
            delete.bytes(path.as_bytes()).int(ANY_VERSION)
        });
    }

    fn queue_listing(&mut self, name: u32) {
        let path = directory(name);
        self.queue(GET_CHILDREN, |get| get.bytes(path.as_bytes()).flag(false));
    }

    async fn read(&mut self) -> io::Result<()> {
        let length = self.socket.read_u32().await? as usize;
        self.answer.resize(length, 0);
        self.socket.read_exact(&mut self.answer).await.map(drop)
    }

    /// Reads the next reply. Returns its error code (0 for success) and its body.
    async fn answer(&mut self) -> io::Result<(i32, Reader<'_>)> {
        loop {
            self.read().await?;
            if Reader(&self.answer).int()? != EVENT {
                break;
            }
            self.woken = true;
        }
        let mut answer = Reader(&self.answer);
        let (_number, _transaction, error) = (answer.int()?, answer.long()?, answer.int()?);
        Ok((error, answer))
    }

    async fn read_success(&mut self) -> io::Result<Reader<'_>> {
        match self.answer().await? {
            (0, answer) => Ok(answer),
            (error, _) => Err(failed(error)),
        }
    }

    /// Reads the listing of the queue, and returns the nearest earlier node that conflicts with `node`.
    async fn conflicting_predecessor(&mut self, node: &str) -> io::Result<Option<String>> {
        let (kind, sequence) = split_name(node.rsplit('/').next().unwrap_or_default())?;
        let mut children = self.read_success().await?;
        let mut before = None;
        for _ in 0..children.int()? {
            let child = children.text()?;
            let (other, ahead) = split_name(child)?;
            if ahead < sequence && (kind == WRITES || other == WRITES) {
                before = before.max(Some((ahead, child)));
            }
        }
        Ok(before.map(|(_, child)| child.to_owned()))
    }
}

impl InOrder for Client {
    /// The path of this client's node in the queue.
    type Handle = String;

    /// Creates the queues' directories if they are missing.
    async fn create_locks(&mut self, names: Range<u32>) -> io::Result<()> {
        for name in names.clone() {
            self.queue_create(&directory(name), PERSISTENT);
        }
        self.send().await?;
        for _ in names {
            let (error, _) = self.answer().await?;
            if error != 0 && error != NODE_EXISTS {
                return Err(failed(error));
            }
        }
        Ok(())
    }

    /// Queues two requests: one creates this client's node, the other lists the queue.
    fn queue_lock(&mut self, name: u32, mode: Mode) {
        let kind = if mode == Mode::Pr { READS } else { WRITES };
        let path = format!("{}/{kind}", directory(name));
        self.queue_create(&path, EPHEMERAL_SEQUENTIAL);
        self.queue_listing(name);
    }

    fn queue_unlock(&mut self, node: String) {
        self.queue_delete(&node);
    }

    async fn send(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.requests).await?;
        self.requests.clear();
        Ok(())
    }

    async fn read_grant(&mut self, name: u32, _mode: Mode) -> io::Result<String> {
        let node = self.read_success().await?.text()?.to_owned();
        while let Some(before) = self.conflicting_predecessor(&node).await? {
            self.woken = false;
            let path = format!("{}/{before}", directory(name));
            self.queue(GET_DATA, |get| get.bytes(path.as_bytes()).flag(true));
            self.send().await?;
            let (error, _) = self.answer().await?;
            if error != NO_NODE {
                while !self.woken {
                    self.read().await?;
                    self.woken = Reader(&self.answer).int()? == EVENT;
                }
            }
            self.queue_listing(name);
            self.send().await?;
        }
        Ok(node)
    }

    async fn read_unlock_reply(&mut self) -> io::Result<()> {
        self.read_success().await.map(drop)
    }

    fn has_more(&self) -> bool {
        !self.socket.buffer().is_empty()
    }
}

impl FailoverClient for Pipeline<Client> {
    /// Resumes the session, and deletes any node that it created before the connection broke.
    async fn reconnect(&mut self, name: u32) -> io::Result<()> {
        self.0.at = (self.0.at + 1) % self.0.servers.len();
        self.0.socket = connect(self.0.servers[self.0.at]).await?;
        self.0.handshake().await?;
        self.0.queue_listing(name);
        self.0.send().await?;
        let mut children = self.0.read_success().await?;
        let nodes: io::Result<Vec<String>> = (0..children.int()?)
            .map(|_| Ok(format!("{}/{}", directory(name), children.text()?)))
            .collect();
        for node in nodes? {
            self.0.queue_delete(&node);
            self.0.send().await?;
            self.0.answer().await?;
        }
        Ok(())
    }
}
