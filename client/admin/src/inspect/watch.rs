//! Subscribes to a cluster's live lock events and deadlocks, and fetches the recent events of one resource.

use std::time::Duration;

use dlm_core::ResourceName;
use dlm_locks::Servers;
use glockwork_proto::{WireError, convert, render, wire};
use glockwork_views::events::{Event, EventKind, History};
use glockwork_views::graph::Cycle;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Streaming;

use super::{ANSWER_WAIT_MAX, Coverage, InspectError, answer, connect, refused, unreadable};

/// The timeout for the next message from a watched server. The server sends a message every second.
pub const WATCH_SILENCE_MAX: Duration = Duration::from_secs(5);

/// The pause between attempts to resume a watch.
const RESUME_PAUSE: Duration = Duration::from_millis(200);

/// The limit on remembered deadlocks. After a switch to another server, the watch uses them to recognize which
/// deadlocks are new.
const CYCLES_MAX: usize = 1024;

/// Selects events; the default selects all. Deadlocks are always reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchFilter {
    /// Only this lockspace, open or not.
    pub lockspace: Option<String>,
    /// Only resources whose names match this pattern: `*` is any text, `?` one character. Glocks match as `inode
    /// 0x102ab` or `2/102ab`.
    pub resource: Option<String>,
    /// Only the session with this name or id.
    pub session: Option<String>,
    /// Only these kinds of event. An empty list selects all.
    pub kinds: Vec<EventKind>,
}

/// An update from a [`Watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// A batch of events.
    Heard(Heard),
    /// The watched server stopped responding. Events are missed until the watch resumes.
    Lost {
        /// The server's address.
        endpoint: String,
        /// The error message.
        why: String,
    },
    /// The watch has resumed.
    Back {
        /// The server's address.
        endpoint: String,
        /// The length of the gap.
        after: Duration,
    },
}

/// The events since the previous batch. The first batch arrives at once and carries the coverage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heard {
    /// Each server's events are in order. Events of different servers are interleaved as they arrive.
    pub events: Vec<Event>,
    /// Events that were dropped because the reader was too slow.
    pub missed: Vec<Missed>,
    /// Which parts of the cluster the events cover, if that changed.
    pub coverage: Option<Coverage>,
    /// New deadlocks, each confirmed by a second search.
    pub appeared: Vec<Cycle>,
    /// Deadlocks that have ended.
    pub gone: Vec<Cycle>,
}

/// A count of one server's dropped events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Missed {
    /// The server's id.
    pub server: u64,
    /// The number of dropped events.
    pub events: u64,
}

/// A subscription to a cluster's events. It switches to another server if its server is lost.
#[derive(Debug)]
pub struct Watch {
    servers: Servers,
    request: wire::WatchRequest,
    state: State,
    /// The deadlocks already reported.
    cycles: Vec<Cycle>,
    /// Whether the next reply is the first from this server. Such a reply lists all current deadlocks.
    is_first: bool,
}

#[derive(Debug)]
enum State {
    Watching {
        endpoint: String,
        replies: Box<Streaming<wire::WatchReply>>,
        heard: Instant,
    },
    Lost {
        since: Instant,
        /// The deadline for resuming the watch.
        until: Instant,
    },
}

/// Subscribes to the events that `filter` selects.
///
/// # Errors
/// [`InspectError`].
pub async fn watch(servers: &Servers, filter: &WatchFilter) -> Result<Watch, InspectError> {
    let text = |given: &Option<String>| given.clone().unwrap_or_default();
    let kinds = filter.kinds.iter().map(|&kind| render::event_kind(kind));
    let request = wire::WatchRequest {
        lockspace: text(&filter.lockspace),
        resource: text(&filter.resource),
        session: text(&filter.session),
        kinds: kinds.map(i32::from).collect(),
        local: false,
    };
    let state = begin(servers, &request).await?;
    Ok(Watch {
        servers: servers.clone(),
        request,
        state,
        cycles: Vec::new(),
        is_first: true,
    })
}

async fn begin(servers: &Servers, request: &wire::WatchRequest) -> Result<State, InspectError> {
    let (endpoint, mut client) = connect(servers).await?;
    let replies = answer(&endpoint, client.watch(request.clone())).await?;
    Ok(State::Watching {
        endpoint,
        replies: Box::new(replies),
        heard: Instant::now(),
    })
}

impl Watch {
    /// Waits for the next update. Cancel safe: dropping the future loses no update.
    ///
    /// # Errors
    /// [`InspectError`] if no server could be watched for [`ANSWER_WAIT_MAX`]. The next call tries again.
    pub async fn next(&mut self) -> Result<News, InspectError> {
        match &mut self.state {
            State::Lost { since, until } => {
                let (since, until) = (*since, *until);
                self.resume(since, until).await
            }
            State::Watching {
                endpoint,
                replies,
                heard,
            } => {
                let message = timeout_at(*heard + WATCH_SILENCE_MAX, replies.message()).await;
                let why = match message {
                    Ok(Ok(Some(reply))) => {
                        *heard = Instant::now();
                        let endpoint = endpoint.clone();
                        let heard = self.read(reply).map_err(|why| unreadable(&endpoint, why))?;
                        return Ok(News::Heard(heard));
                    }
                    Ok(Ok(None)) => "it stopped".to_owned(),
                    Ok(Err(status)) => refused(endpoint.clone(), &status).to_string(),
                    Err(_) => "it has stopped sending".to_owned(),
                };
                let endpoint = std::mem::take(endpoint);
                let since = Instant::now();
                let until = since + ANSWER_WAIT_MAX;
                self.state = State::Lost { since, until };
                Ok(News::Lost { endpoint, why })
            }
        }
    }

    /// Resumes the watch at any server.
    async fn resume(&mut self, since: Instant, until: Instant) -> Result<News, InspectError> {
        loop {
            match begin(&self.servers, &self.request).await {
                Ok(watching) => {
                    self.state = watching;
                    self.is_first = true;
                    let State::Watching { endpoint, .. } = &self.state else {
                        unreachable!("`begin` returns a watching state");
                    };
                    return Ok(News::Back {
                        endpoint: endpoint.clone(),
                        after: since.elapsed(),
                    });
                }
                Err(_) if Instant::now() < until => sleep(RESUME_PAUSE).await,
                Err(error) => {
                    let until = Instant::now() + ANSWER_WAIT_MAX;
                    self.state = State::Lost { since, until };
                    return Err(error);
                }
            }
        }
    }

    fn read(&mut self, reply: wire::WatchReply) -> Result<Heard, WireError> {
        let cycles = |cycles: Vec<wire::Cycle>| -> Result<Vec<Cycle>, WireError> {
            cycles.into_iter().map(Cycle::try_from).collect()
        };
        let coverage = reply.coverage.map(|raw| Coverage::read(Some(raw)));
        let missed = reply.missed.iter().map(|item| Missed {
            server: item.server,
            events: item.events,
        });
        let mut heard = Heard {
            events: convert::events(reply.events)?,
            missed: missed.collect(),
            coverage: coverage.transpose()?,
            appeared: cycles(reply.appeared)?,
            gone: cycles(reply.gone)?,
        };
        self.skip_known_cycles(&mut heard);
        Ok(heard)
    }

    /// Removes the deadlocks already reported, since a new server starts by listing all of them.
    fn skip_known_cycles(&mut self, heard: &mut Heard) {
        let contains = |all: &[Cycle], item: &Cycle| all.iter().any(|other| other.is_same(item));
        if std::mem::take(&mut self.is_first) {
            let known = std::mem::take(&mut self.cycles);
            let (still, gone) = known
                .into_iter()
                .partition(|item| contains(&heard.appeared, item));
            self.cycles = still;
            heard.gone = gone;
            heard.appeared.retain(|item| !contains(&self.cycles, item));
        }
        self.cycles.retain(|item| !contains(&heard.gone, item));
        let room = CYCLES_MAX.saturating_sub(self.cycles.len());
        self.cycles
            .extend(heard.appeared.iter().take(room).cloned());
    }
}

/// Fetches a resource's recent events from its master. The lockspace may have been closed since.
///
/// # Errors
/// [`InspectError`]; [`InspectError::Refused`] if the lockspace never existed or the resource has no reachable
/// master.
pub async fn history(
    servers: &Servers,
    lockspace: &str,
    name: &ResourceName,
) -> Result<History, InspectError> {
    let (endpoint, mut client) = connect(servers).await?;
    let asking = client.history(wire::HistoryRequest {
        lockspace: lockspace.to_owned(),
        name: name.as_bytes().to_vec().into(),
        local: false,
    });
    let reply = answer(&endpoint, asking).await?;
    convert::history(reply).map_err(|why| unreadable(&endpoint, why))
}
