//! The benchmark's client and server setup for etcd's built-in lock service (`v3lockpb`). A request creates a key under
//! the lock's name, tied to a lease. The oldest key holds the lock.
//!
//! Every lock and unlock is a Raft entry that reaches the disks of a majority before the reply. So a lock survives any
//! server, and ends with a dead holder's lease. Waiters are served in order. Settings are the defaults. Clients connect
//! to the leader, which saves a hop. Leases outlast the benchmark, so clients need not renew them.

use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use dlm_locks::Mode;
use glockwork_bench::Tally;
use glockwork_bench::clients::{self, LockClient, run_concurrently};
use glockwork_bench::host::free_addresses;
use glockwork_bench::{IN_FLIGHT, Scenario};
use prost::Message;
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use crate::daemons::Daemons;
use crate::failover::FailoverClient;
use crate::many_locks::ManyLocks;

const STATUS: &str = "/etcdserverpb.Maintenance/Status";
const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const LOCK: &str = "/v3lockpb.Lock/Lock";
const UNLOCK: &str = "/v3lockpb.Lock/Unlock";
/// The lifetime of a lease in seconds: eleven days.
const LEASE_S: i64 = 1_000_000;

#[derive(Clone, PartialEq, Message)]
struct Nothing {}

#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Grant {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Granted {
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Lock {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Locked {
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Unlock {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

/// Starts the servers and connects the clients to the leader. Returns the leader's index and the clients.
pub(super) async fn start(
    daemons: &mut Daemons,
    program: &Path,
    servers: usize,
    clients: usize,
) -> io::Result<(usize, Vec<Client>)> {
    let addresses = free_addresses(2 * servers)?;
    let urls: Vec<String> = addresses
        .iter()
        .map(|one| format!("http://{one}"))
        .collect();
    let (for_clients, for_peers) = urls.split_at(servers);
    let members: Vec<String> = (0..servers)
        .map(|number| format!("bench{number}={}", for_peers[number]))
        .collect();
    for number in 0..servers {
        let (own, peer) = (&for_clients[number], &for_peers[number]);
        let mut server = Command::new(program);
        server
            .args(["--name", &format!("bench{number}")])
            .args(["--data-dir", &format!("data{number}")])
            .args(["--listen-client-urls", own, "--advertise-client-urls", own])
            .args([
                "--listen-peer-urls",
                peer,
                "--initial-advertise-peer-urls",
                peer,
            ])
            .args(["--initial-cluster", &members.join(",")]);
        daemons.start(&mut server)?;
    }
    let leader = daemons.ready(async || leader(for_clients).await).await?;
    let servers: Arc<[String]> = for_clients.into();
    let mut all = Vec::with_capacity(clients);
    for _ in 0..clients {
        all.push(Client::open(servers.clone(), leader).await?);
    }
    Ok((leader, all))
}

/// Returns the leader's index.
async fn leader(urls: &[String]) -> io::Result<usize> {
    for (number, url) in urls.iter().enumerate() {
        let status: Status = call(&connect(url).await?, STATUS, Nothing {}).await?;
        if status.leader != 0 && status.leader == status.header.unwrap_or_default().member {
            return Ok(number);
        }
    }
    Err(io::Error::other("its servers do not agree on a leader"))
}

async fn connect(url: &str) -> io::Result<Channel> {
    let endpoint = Endpoint::from_shared(url.to_owned()).map_err(io::Error::other)?;
    endpoint.connect().await.map_err(io::Error::other)
}

async fn call<Question, Answer>(
    channel: &Channel,
    method: &'static str,
    request: Question,
) -> io::Result<Answer>
where
    Question: Message + 'static,
    Answer: Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await.map_err(io::Error::other)?;
    let codec = ProstCodec::<Question, Answer>::default();
    let method = PathAndQuery::from_static(method);
    let answer = grpc.unary(Request::new(request), method, codec).await;
    let answer = answer.map_err(|status| io::Error::other(status.message().to_owned()))?;
    Ok(answer.into_inner())
}

/// One connection. Clones share it, and its leases.
#[derive(Clone)]
pub(super) struct Client {
    servers: Arc<[String]>,
    /// The index of the connected server.
    at: usize,
    channel: Channel,
    /// `relock` alternates between these two leases. A request under the lease that still holds the lock would succeed
    /// at once, and the unlock would then remove it.
    leases: [i64; 2],
}

impl Client {
    async fn open(servers: Arc<[String]>, at: usize) -> io::Result<Self> {
        let channel = connect(&servers[at]).await?;
        let mut leases = [0; 2];
        for lease in &mut leases {
            let granted: Granted = call(&channel, GRANT, Grant { seconds: LEASE_S }).await?;
            *lease = granted.lease;
        }
        Ok(Self {
            servers,
            at,
            channel,
            leases,
        })
    }
}

impl LockClient for Client {
    /// The key that represents the lock.
    type Handle = Vec<u8>;

    async fn lock(&mut self, name: u32, _mode: Mode) -> io::Result<Vec<u8>> {
        let lock = Lock {
            name: format!("lock {name}").into_bytes(),
            lease: self.leases[0],
        };
        let locked: Locked = call(&self.channel, LOCK, lock).await?;
        Ok(locked.key)
    }

    async fn unlock(&mut self, key: Vec<u8>) -> io::Result<()> {
        let Nothing {} = call(&self.channel, UNLOCK, Unlock { key }).await?;
        Ok(())
    }

    async fn relock(&mut self, key: Vec<u8>, name: u32, mode: Mode) -> io::Result<Vec<u8>> {
        self.leases.reverse();
        let channel = self.channel.clone();
        // Two concurrent calls; the unlock is sent first.
        let unlock = call::<_, Nothing>(&channel, UNLOCK, Unlock { key });
        let (_, key) = tokio::try_join!(unlock, self.lock(name, mode))?;
        Ok(key)
    }
}

/// One connection carries any number of calls.
impl ManyLocks for Client {
    async fn pipelined(&mut self, until: Instant) -> io::Result<Tally> {
        let mut all = vec![self.clone(); IN_FLIGHT as usize];
        let duration = until.saturating_duration_since(Instant::now());
        clients::run(&mut all, Scenario::Conc, duration).await
    }

    async fn hold(&mut self, locks: u32) -> io::Result<()> {
        let each = locks.div_ceil(IN_FLIGHT);
        let mut all = vec![self.clone(); IN_FLIGHT as usize];
        let hold = |number, mut client: Self| async move {
            for name in number * each..locks.min((number + 1) * each) {
                client.lock(name, Mode::Ex).await?;
            }
            Ok((client, Tally::default()))
        };
        let working = all.len();
        run_concurrently(&mut all, working, hold).await.map(drop)
    }
}

impl FailoverClient for Client {
    /// Needs no cleanup: the lease is valid on every server, so a lock that it still holds is granted again at once.
    async fn reconnect(&mut self, _name: u32) -> io::Result<()> {
        self.at = (self.at + 1) % self.servers.len();
        self.channel = connect(&self.servers[self.at]).await?;
        Ok(())
    }
}
