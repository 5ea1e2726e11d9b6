//! The benchmark's client and server setup for PostgreSQL's advisory locks, which are named by numbers and belong to no
//! table.
//!
//! These locks live in one server's memory; a standby does not have them. A lock ends with its connection, and waiters
//! are served in order. Locks cause no disk writes, so durability settings do not matter. The lock table has room for
//! 100,000 locks, statements are prepared, and each client has its own backend process.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dlm_locks::Mode;
use glockwork_bench::host::free_addresses;
use rustix::process::{Signal, geteuid};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::daemons::Daemons;
use crate::in_order::InOrder;

/// Debian installs each version in a directory below this one.
const VERSIONS: &str = "/usr/lib/postgresql";
/// The protocol's version, 3.0.
const PROTOCOL: i32 = 3 << 16;
/// The OID of the type `bigint`.
const BIGINT: i32 = 20;
/// Spare connections: the server's own, and one that is still closing.
const SPARE_CONNECTIONS: usize = 10;
/// The memory scenario's locks, plus room for the server's own.
const LOCKS_MAX: usize = 101_000;
/// The names of the prepared statements.
const LOCK: &[u8] = b"lock\0";
const UNLOCK: &[u8] = b"unlock\0";
const LOCK_SHARED: &[u8] = b"lock shared\0";
const UNLOCK_SHARED: &[u8] = b"unlock shared\0";
/// The length of `ReadyForQuery`, which ends the replies to each batch.
const READY_BYTES: usize = 6;
/// The type bytes of two replies.
const READY_FOR_QUERY: u8 = b'Z';
const COMMAND_COMPLETE: u8 = b'C';

/// Finds the newest installed server.
pub(super) fn program() -> Option<PathBuf> {
    let versions = fs::read_dir(VERSIONS).ok()?.flatten();
    let version = |name: &str| Some((name.parse::<u32>().ok()?, name.to_owned()));
    let numbers = versions.filter_map(|entry| version(entry.file_name().to_str()?));
    let (_, newest) = numbers.max()?;
    let program = Path::new(VERSIONS).join(newest).join("bin/postgres");
    program.is_file().then_some(program)
}

/// Starts a server on an empty database, and connects the clients.
pub(super) async fn start(
    daemons: &mut Daemons,
    program: &Path,
    clients: usize,
) -> io::Result<Vec<Client>> {
    // SIGKILL would leave children and shared memory behind. SIGQUIT is the fastest shutdown that does not.
    daemons.stop_signal = Signal::QUIT;
    let owner = owner()?;
    if let Some((user, group)) = owner {
        chown(daemons.files(), Some(user), Some(group))?;
    }
    let data = daemons.files().join("data");
    init_database(&program.with_file_name("initdb"), owner, &data).await?;
    let address = free_addresses(1)?[0];
    let mut server = run_by(owner, program);
    server.arg("-D").arg(data);
    server.args(["-p", &address.port().to_string()]);
    server.args(["-c", "listen_addresses=127.0.0.1"]);
    server.args(["-c", "unix_socket_directories="]);
    let connections = clients + SPARE_CONNECTIONS;
    // The lock table is shared, so one connection can use the capacity of all connections.
    let for_each = LOCKS_MAX.div_ceil(connections);
    server.args(["-c", &format!("max_connections={connections}")]);
    server.args(["-c", &format!("max_locks_per_transaction={for_each}")]);
    daemons.start(&mut server)?;
    let mut all = vec![daemons.ready(async || Client::open(address).await).await?];
    while all.len() < clients {
        all.push(Client::open(address).await?);
    }
    Ok(all)
}

/// Creates an empty database.
async fn init_database(program: &Path, owner: Option<(u32, u32)>, data: &Path) -> io::Result<()> {
    const SETTINGS: [&str; 4] = [
        "--username=bench",
        "--auth=trust",
        "--no-locale",
        "--no-sync",
    ];
    let mut initdb = run_by(owner, program);
    initdb.args(SETTINGS).arg("-D").arg(data);
    initdb
        .current_dir(data.with_file_name(""))
        .stdin(Stdio::null());
    let mut initdb = tokio::process::Command::from(initdb);
    let output = initdb.kill_on_drop(true).output().await?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let why = said.lines().next().unwrap_or("initdb failed");
    Err(io::Error::other(why.to_owned()))
}

fn run_by(owner: Option<(u32, u32)>, program: &Path) -> Command {
    let mut command = Command::new(program);
    if let Some((user, group)) = owner {
        command.uid(user).gid(group);
    }
    command
}

/// Chooses the user and group to run as, because PostgreSQL refuses root. Returns `None` if this process is not root.
fn owner() -> io::Result<Option<(u32, u32)>> {
    if !geteuid().is_root() {
        return Ok(None);
    }
    let users = fs::read_to_string("/etc/passwd")?;
    let numbers = |name: &str| {
        let line = users
            .lines()
            .find(|line| line.split(':').next() == Some(name))?;
        let mut fields = line
            .split(':')
            .skip(2)
            .map_while(|field| field.parse().ok());
        Some((fields.next()?, fields.next()?))
    };
    let owner = numbers("postgres").or_else(|| numbers("nobody"));
    owner.map(Some).ok_or_else(|| {
        io::Error::other("PostgreSQL does not run as root, and neither the user postgres nor the user nobody exists")
    })
}

/// One connection.
pub(super) struct Client {
    socket: BufReader<TcpStream>,
    requests: Vec<u8>,
    answer: Vec<u8>,
}

impl Client {
    async fn open(address: SocketAddr) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut client = Self {
            socket: BufReader::new(socket),
            requests: Vec::new(),
            answer: Vec::new(),
        };
        // The startup message has no type byte.
        let user = b"user\0bench\0database\0postgres\0\0";
        client.queue(None, &[&PROTOCOL.to_be_bytes(), user]);
        client.write().await?;
        client.answer(READY_FOR_QUERY).await?;
        let statements: [(&[u8], &[u8]); 4] = [
            (LOCK, b"SELECT pg_advisory_lock($1)\0"),
            (UNLOCK, b"SELECT pg_advisory_unlock($1)\0"),
            (LOCK_SHARED, b"SELECT pg_advisory_lock_shared($1)\0"),
            (UNLOCK_SHARED, b"SELECT pg_advisory_unlock_shared($1)\0"),
        ];
        for (name, query) in statements {
            let (one, bigint) = (1_i16.to_be_bytes(), BIGINT.to_be_bytes());
            client.queue(Some(b'P'), &[name, query, &one, &bigint]);
        }
        client.send().await?;
        client.answer(READY_FOR_QUERY).await?;
        Ok(client)
    }

    fn queue(&mut self, kind: Option<u8>, parts: &[&[u8]]) {
        self.requests.extend(kind);
        let length: usize = 4 + parts.iter().map(|part| part.len()).sum::<usize>();
        self.requests
            .extend_from_slice(&(length as i32).to_be_bytes());
        parts
            .iter()
            .for_each(|part| self.requests.extend_from_slice(part));
    }

    /// Queues `Bind` and `Execute` for a prepared statement, in binary format.
    fn run(&mut self, statement: &[u8], name: u32) {
        const ONE_BINARY: [u8; 4] = [0, 1, 0, 1];
        let (count, length) = (1_i16.to_be_bytes(), 8_i32.to_be_bytes());
        let value = i64::from(name).to_be_bytes();
        let unnamed = b"\0".as_slice();
        self.queue(
            Some(b'B'),
            &[
                unnamed,
                statement,
                &ONE_BINARY,
                &count,
                &length,
                &value,
                &ONE_BINARY,
            ],
        );
        self.queue(Some(b'E'), &[unnamed, &0_i32.to_be_bytes()]);
    }

    async fn write(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.requests).await?;
        self.requests.clear();
        Ok(())
    }

    /// Reads up to the next message of this kind.
    async fn answer(&mut self, wanted: u8) -> io::Result<()> {
        loop {
            let kind = self.socket.read_u8().await?;
            let length = self.socket.read_u32().await? as usize;
            self.answer.resize(length.saturating_sub(4), 0);
            self.socket.read_exact(&mut self.answer).await?;
            if kind == wanted {
                return Ok(());
            }
            if kind == b'E' {
                let fields = self.answer.split(|&byte| byte == 0);
                let said = fields.filter_map(|field| field.strip_prefix(b"M")).next();
                let said = String::from_utf8_lossy(said.unwrap_or_default()).into_owned();
                return Err(io::Error::other(said));
            }
        }
    }
}

impl InOrder for Client {
    type Handle = (u32, Mode);

    fn queue_lock(&mut self, name: u32, mode: Mode) {
        let is_shared = mode == Mode::Pr;
        self.run(if is_shared { LOCK_SHARED } else { LOCK }, name);
    }

    fn queue_unlock(&mut self, (name, mode): (u32, Mode)) {
        let is_shared = mode == Mode::Pr;
        self.run(if is_shared { UNLOCK_SHARED } else { UNLOCK }, name);
    }

    /// Ends the batch with `Sync`, so that the server sends its replies.
    async fn send(&mut self) -> io::Result<()> {
        if !self.requests.is_empty() {
            self.queue(Some(b'S'), &[]);
            self.write().await?;
        }
        Ok(())
    }

    async fn read_grant(&mut self, name: u32, mode: Mode) -> io::Result<(u32, Mode)> {
        self.answer(COMMAND_COMPLETE).await?;
        Ok((name, mode))
    }

    async fn read_unlock_reply(&mut self) -> io::Result<()> {
        self.answer(COMMAND_COMPLETE).await
    }

    fn has_more(&self) -> bool {
        self.socket.buffer().len() > READY_BYTES
    }
}
