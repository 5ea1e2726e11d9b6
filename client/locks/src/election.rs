//! Leader election on one lock, like etcd's: campaign with a value, observe the leader, and resign.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let server = dlm_server::embedded::Server::start(([127, 0, 0, 1], 0).into()).await?;
//! # let servers = dlm_locks::Servers::parse(&server.addr().to_string())?;
//! use dlm_locks::{Client, ConnectOptions, Election};
//!
//! let election = Election::new("db")?;
//! let options = ConnectOptions { servers: servers.clone(), name: "db1".into() };
//! let client = Client::connect(options).await?;
//! let leadership = election.campaign(&client, "[2001:db8::1]:5432").await?;
//!
//! let leader = election.leader(&servers).await?.unwrap();
//! assert_eq!(leader.value, b"[2001:db8::1]:5432");
//! assert_eq!(leader.token, leadership.token());
//!
//! leadership.resign().await?;
//! assert_eq!(election.leader(&servers).await?, None);
//! # Ok(())
//! # }
//! ```
//!
//! A lock's value block outlives its writer, because the waiting candidates keep it alive. So the lock's mode says
//! whether the value is the holder's own: a candidate waits for EX, and stores its value by converting down to PW, which
//! still excludes all other candidates. The servers report a leader only while a live session holds PW.

use std::time::Duration;

use dlm_core::cluster::{CommandRefusal, Name, TextRefusal};
pub use dlm_core::value::VALUE_BYTES_MAX;
use dlm_core::{LockspaceOptions, Mode, ResourceName, Token, ValueLength};
use glockwork_proto::wire::LeaderRequest;
use glockwork_proto::wire::elections_client::ElectionsClient;
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::client::Client;
use crate::cluster_id::{check_server, survey};
use crate::endpoints::{Servers, transport};
use crate::error::{ConnectError, LockError, Tried, rpc_failure};
use crate::guard::Guard;
use crate::limits::CONNECT_MAX;
use crate::lockspace::Lockspace;

/// The lockspace of elections that do not name one.
pub const LOCKSPACE: &str = "elections";

/// The mode to which a candidate converts its EX lock, while it stores its value, to become the leader.
pub const LEADER_MODE: Mode = Mode::Pw;

/// How long an observer waits for a server's reply. The server may wait half a second for a change.
const REPLY_WAIT_MAX: Duration = Duration::from_millis(1500);

/// How long an observer keeps to a leader that no server confirms. A master's failover takes less time.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(3);

/// The pause after a failed call.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Why a campaign or an observation failed.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum ElectionError {
    /// The election's name is empty or too long.
    #[error("the election's name has {bytes} bytes; give a name of 1 to 64 bytes")]
    Name {
        /// The length of the name.
        bytes: usize,
    },
    /// The lockspace's name is invalid.
    #[error("the lockspace's name is invalid: {0}")]
    LockspaceName(TextRefusal),
    /// The value is empty, is too long, or ends in a zero byte, which could not be told from its padding.
    #[error(
        "the value ({bytes} bytes) is invalid; give 1 to {VALUE_BYTES_MAX} bytes that do not end in a zero byte"
    )]
    Value {
        /// The length of the value.
        bytes: usize,
    },
    /// The lockspace is open with other [`options`] than elections have.
    #[error(
        "the lockspace {lockspace:?} is in use for ordinary locks, with other options than an election needs; name \
         another lockspace"
    )]
    Options {
        /// The lockspace's name.
        lockspace: String,
    },
    /// The caller lacks the permission for the lockspace.
    #[error("{why}")]
    Denied {
        /// The server's message.
        why: String,
    },
    /// No server can tell who leads.
    #[error(
        "cannot learn the leader from a lock server at {tried}{}",
        tried.advice("; check the endpoints, and see dlm status")
    )]
    Unavailable {
        /// The servers tried, with their last results.
        tried: Tried,
    },
    /// The endpoints are unusable.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// An operation on the election's lock failed.
    #[error(transparent)]
    Lock(#[from] LockError),
}

/// Returns the options of a lockspace for elections.
#[must_use]
pub fn options() -> LockspaceOptions {
    LockspaceOptions {
        value_length: ValueLength::new(VALUE_BYTES_MAX).expect("the maximum is a valid length"),
        ..LockspaceOptions::default()
    }
}

/// Checks that a leader can publish this value.
///
/// # Errors
/// [`ElectionError::Value`].
pub fn check_value(value: &[u8]) -> Result<(), ElectionError> {
    let bytes = value.len();
    if bytes > VALUE_BYTES_MAX || matches!(value.last(), None | Some(0)) {
        return Err(ElectionError::Value { bytes });
    }
    Ok(())
}

/// Names an election. Programs in all languages that use the same names take part in the same election.
#[derive(Clone, Debug)]
pub struct Election {
    lockspace: String,
    name: ResourceName,
}

impl Election {
    /// Names an election in the lockspace [`LOCKSPACE`]. The name has 1 to 64 arbitrary bytes.
    ///
    /// # Errors
    /// [`ElectionError::Name`].
    pub fn new(name: impl AsRef<[u8]>) -> Result<Self, ElectionError> {
        Self::in_lockspace(LOCKSPACE, name)
    }

    /// Names an election in another lockspace, which must be used only for elections.
    ///
    /// # Errors
    /// [`ElectionError::Name`] or [`ElectionError::LockspaceName`].
    pub fn in_lockspace(lockspace: &str, name: impl AsRef<[u8]>) -> Result<Self, ElectionError> {
        Name::new(lockspace).map_err(ElectionError::LockspaceName)?;
        let bytes = name.as_ref().len();
        let name = ResourceName::new(name.as_ref()).ok().filter(|_| bytes > 0);
        Ok(Self {
            lockspace: lockspace.to_owned(),
            name: name.ok_or(ElectionError::Name { bytes })?,
        })
    }

    /// Waits until this candidate leads, and publishes its value, such as its address. Candidates lead in the order of
    /// their arrival. Dropping the future withdraws the candidate.
    ///
    /// # Errors
    /// [`ElectionError::Value`] before it waits, and as [`Election::open`].
    pub async fn campaign(
        &self,
        client: &Client,
        value: impl AsRef<[u8]>,
    ) -> Result<Leadership, ElectionError> {
        check_value(value.as_ref())?;
        let lockspace = self.open(client).await?;
        let mut guard = lockspace.lock(self.name.as_bytes(), Mode::Ex).await?;
        guard.convert_storing(LEADER_MODE, value).await?;
        Ok(Leadership { guard })
    }

    /// Opens the election's lockspace. [`Election::campaign`] does this itself.
    ///
    /// # Errors
    /// [`ElectionError::Options`], [`ElectionError::Denied`] or [`ElectionError::Lock`].
    pub async fn open(&self, client: &Client) -> Result<Lockspace, ElectionError> {
        let opened = client.lockspace_with(&self.lockspace, options()).await;
        opened.map_err(|error| match (error, client.denial()) {
            (LockError::LockspaceRefused(CommandRefusal::Options(_)), _) => {
                let lockspace = self.lockspace.clone();
                ElectionError::Options { lockspace }
            }
            (LockError::LockspaceRefused(CommandRefusal::NotYours), Some(denial)) => {
                let why = denial.to_string();
                ElectionError::Denied { why }
            }
            (error, _) => error.into(),
        })
    }

    /// Returns the current leader, if there is one. It needs no session.
    ///
    /// # Errors
    /// As [`Observer::next`].
    pub async fn leader(&self, servers: &Servers) -> Result<Option<Leader>, ElectionError> {
        self.observe(servers).next().await
    }

    /// Follows the election's leaders. The observer uses only these endpoints, so list several servers.
    #[must_use]
    pub fn observe(&self, servers: &Servers) -> Observer {
        Observer {
            election: self.clone(),
            servers: servers.clone(),
            channels: Vec::new(),
            current: 0,
            has_reported: false,
            reported: None,
            failing_since: None,
        }
    }
}

/// The proof that a candidate leads. Dropping it resigns, without waiting for the reply.
pub struct Leadership {
    guard: Guard,
}

impl Leadership {
    /// Returns the fencing token, which is larger than the token of every earlier leader. Pass it with each write to
    /// shared storage.
    #[must_use]
    pub fn token(&self) -> Token {
        self.guard.token()
    }

    /// Returns whether the leadership was lost with its session. It reads the clock, so it detects an expired lease at
    /// once, even in a process that was stopped.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.guard.is_lost()
    }

    /// Waits until the leadership is lost. If the lease expires, that is shortly before another candidate can lead.
    pub async fn lost(&mut self) {
        while self.guard.blocked().await.is_some() {}
    }

    /// Lets the next candidate lead, and waits until observers no longer see this leader.
    ///
    /// # Errors
    /// As [`Guard::unlock`].
    pub async fn resign(self) -> Result<(), LockError> {
        self.guard.unlock().await
    }
}

/// An election's leader, as an observer sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The value with which the leader has campaigned.
    pub value: Vec<u8>,
    /// The leader's fencing token.
    pub token: Token,
    /// The name of the leader's session.
    pub session_name: String,
}

/// Follows an election. It has no session and no lock, so stopping or killing its process affects nobody else.
#[derive(Debug)]
pub struct Observer {
    election: Election,
    servers: Servers,
    /// A channel for each endpoint.
    channels: Vec<Channel>,
    /// The index of the endpoint to ask next.
    current: usize,
    has_reported: bool,
    reported: Option<Leader>,
    /// When the first of the latest failed calls began.
    failing_since: Option<Instant>,
}

impl Observer {
    /// Returns the current leader at the first call, and waits for a change at each later call. `None` means that
    /// nobody leads, or that no server has confirmed the last leader for three seconds.
    ///
    /// A leader that came and went between two calls is skipped. Dropping the future loses no change.
    ///
    /// # Errors
    /// [`ElectionError::Denied`]. Only the first call fails with [`ElectionError::Unavailable`] or
    /// [`ElectionError::Connect`]; later calls wait until a server is back.
    pub async fn next(&mut self) -> Result<Option<Leader>, ElectionError> {
        self.reported = match self.has_reported {
            false => self.first().await?,
            true => self.change().await?,
        };
        self.has_reported = true;
        Ok(self.reported.clone())
    }

    /// Asks the servers in turn. Waits for a recovery or a slow server, but not if all servers refuse the call.
    async fn first(&mut self) -> Result<Option<Leader>, ElectionError> {
        survey(&self.servers).await?;
        self.channels.clear();
        for endpoint in self.servers.endpoints() {
            let dialer = transport(endpoint, self.servers.tls())?;
            self.channels.push(dialer.connect_lazy());
        }
        let deadline = Instant::now() + CONNECT_MAX;
        loop {
            let (mut tried, mut may_recover) = (Vec::new(), false);
            for (index, endpoint) in self.servers.endpoints().iter().enumerate() {
                self.current = index;
                let status = match self.ask(None).await? {
                    Ok(leader) => return Ok(leader),
                    Err(status) => status,
                };
                let why = if status.code() == Code::Unimplemented {
                    "its version is 0.1.4 or older, and does not report leaders; upgrade the lock servers".into()
                } else {
                    // Only an error of the connection has a source.
                    may_recover |= std::error::Error::source(&status).is_none();
                    rpc_failure(&status)
                };
                tried.push((endpoint.to_string(), why));
            }
            if !may_recover || Instant::now() >= deadline {
                let tried = Tried(tried);
                return Err(ElectionError::Unavailable { tried });
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn change(&mut self) -> Result<Option<Leader>, ElectionError> {
        let known = self.reported.as_ref().map_or(0, |leader| leader.token.0);
        loop {
            let began = Instant::now();
            let known = self.failing_since.is_none().then_some(known);
            if let Ok(leader) = self.ask(known).await? {
                self.failing_since = None;
                if leader != self.reported {
                    return Ok(leader);
                }
                continue;
            }
            self.current = (self.current + 1) % self.channels.len();
            let since = self.failing_since.get_or_insert(began);
            if self.reported.is_some() && since.elapsed() >= UNCONFIRMED_MAX {
                return Ok(None);
            }
            // During a long outage, thousands of observers must not keep the servers busy.
            sleep((since.elapsed() / 4).clamp(RETRY_PAUSE, 10 * RETRY_PAUSE)).await;
        }
    }

    /// Calls the current server. The inner error means that another attempt may succeed.
    async fn ask(
        &self,
        known_token: Option<u64>,
    ) -> Result<Result<Option<Leader>, Status>, ElectionError> {
        let channel = self.channels[self.current].clone();
        let request = LeaderRequest {
            lockspace: self.election.lockspace.clone(),
            name: self.election.name.as_bytes().to_vec().into(),
            known_token,
            local: false,
        };
        let began = Instant::now();
        let reply = timeout(REPLY_WAIT_MAX, async {
            check_server(&channel, &self.servers).await?;
            ElectionsClient::new(channel).leader(request).await
        });
        // If this process was stopped, an old reply may be ready before the timeout is noticed.
        let reply = reply.await.ok();
        Ok(match reply.filter(|_| began.elapsed() < REPLY_WAIT_MAX) {
            None => Err(Status::deadline_exceeded("it does not respond")),
            Some(Err(status)) if status.code() == Code::PermissionDenied => {
                let why = status.message().to_owned();
                return Err(ElectionError::Denied { why });
            }
            Some(Err(status)) => Err(status),
            Some(Ok(reply)) => {
                let reply = reply.into_inner();
                Ok((reply.token != 0).then(|| Leader {
                    value: reply.value.to_vec(),
                    token: Token(reply.token),
                    session_name: reply.session_name,
                }))
            }
        })
    }
}
