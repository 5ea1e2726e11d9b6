//! The session that the agent (this host's lock daemon) keeps with the lock servers. The agent joins, continues the
//! session after a restart, and leaves. While the lease is not renewed, the agent is *paused* and passes on no grants.
//!
//! To *attest* for an old session is to tell the cluster that it has stopped writing, so that it needs no fence.

use std::pin::Pin;
use std::time::Duration;

use dlm_admin::attestation::{self, Record, Writer};
use dlm_locks::internal::{Attest, Beginning, Line, Report, Terms};
use dlm_locks::{ConnectError, ConnectOptions};
use glock_core::session::SavedSession;
use glockwork_net::log::warn;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::options::AgentError;
use crate::watchdog::PAUSE_MAX;

/// The pause between two attempts to connect.
const JOIN_PAUSE: Duration = Duration::from_millis(200);

/// How often a paused agent checks whether the lease was renewed.
const PAUSED_POLL: Duration = Duration::from_millis(20);

/// How long a stopping agent waits for the cluster to confirm the end of the session.
const GOODBYE_MAX: Duration = Duration::from_secs(1);

const TERMS: Terms = Terms {
    pause_max: PAUSE_MAX,
    lease: None,
};

pub(crate) struct Session {
    /// The connection to the servers.
    pub(crate) line: Line,
    /// The file that lets this host attest for the session after a reboot.
    record: Option<Record>,
    /// A report that is held back until the lease is renewed.
    held: Option<Report>,
}

/// An event for the agent's main loop: a session is ready, has reported something such as a grant, or is lost.
pub(crate) enum SessionEvent {
    Joined(Box<Session>),
    Report(Report),
    Lost(String),
}

/// An attempt to get a session. Resolves to `Joined`, or to `Lost` if an earlier agent's session cannot be continued.
pub(crate) type Joining = Pin<Box<dyn Future<Output = Result<SessionEvent, ConnectError>>>>;

impl Session {
    pub(crate) fn has_lease(&self) -> bool {
        let lease = self.line.client.lease();
        lease.is_ok_and(|lease| !lease.left().is_zero())
    }

    /// Waits for the next report, and returns it only while the session's lease is valid. After the lease has expired,
    /// the lock in a queued grant may already belong to another host.
    async fn next_event(&mut self) -> SessionEvent {
        let mut is_open = true;
        loop {
            match self.line.client.lease() {
                Err(lost) => return SessionEvent::Lost(lost.why),
                Ok(_) if !is_open => return SessionEvent::Lost(String::new()),
                Ok(lease) if lease.left().is_zero() => sleep(PAUSED_POLL).await,
                Ok(_) => {
                    if let Some(report) = self.held.take() {
                        return SessionEvent::Report(report);
                    }
                    self.held = self.line.reports.recv().await;
                    is_open = self.held.is_some();
                }
            }
        }
    }

    /// Ends the session and attests for it. No program may rely on its locks any more, and the caller must have removed
    /// it from the journal, the file from which a restarted agent would continue it.
    pub(crate) async fn leave(self, options: &ConnectOptions) {
        self.record.iter().for_each(Record::end);
        if attestation::leave(self.line.client, options, GOODBYE_MAX).await {
            self.record.iter().for_each(Record::remove);
        }
    }
}

/// Waits for the next event of the session or, if there is no session yet, for the result of `joining`.
pub(crate) async fn next_event(
    session: &mut Option<Session>,
    joining: &mut Option<Joining>,
) -> Result<SessionEvent, AgentError> {
    match (session, joining) {
        (Some(session), _) => Ok(session.next_event().await),
        (None, Some(joining)) => joining.await.map_err(AgentError::Connect),
        (None, None) => std::future::pending().await,
    }
}

/// Waits for `connecting`, which is `join` or `resume`, and attests for this host's sessions from earlier boots. Then
/// writes the new session's record, which must exist before the session opens a lockspace.
pub(crate) fn begin(
    options: ConnectOptions,
    connecting: impl Future<Output = Result<Result<Line, String>, ConnectError>> + 'static,
) -> Joining {
    Box::pin(async move {
        let line = match connecting.await? {
            Ok(line) => line,
            Err(why) => return Ok(SessionEvent::Lost(why)),
        };
        for former in attestation::for_former(&options).await {
            warn(&format!(
                "the agent has attested for this host's former session {}",
                former.0
            ));
        }
        let client = line.client.clone();
        let keeping = spawn_blocking(move || Record::keep(&client, &options.name, Writer::Machine));
        let record = keeping.await.ok();
        let record = record.and_then(|kept| kept.inspect_err(|why| warn(why)).ok());
        let held = None;
        Ok(SessionEvent::Joined(Box::new(Session {
            line,
            record,
            held,
        })))
    })
}

/// Continues an earlier agent's session. Gives up after one lease, because no server keeps an unresponsive session for
/// longer. The inner error says why the session is lost, and the agent then joins anew. The outer error ends the agent.
pub(crate) async fn resume(
    mut options: ConnectOptions,
    saved: SavedSession,
    cluster: Option<u128>,
) -> Result<Result<Line, String>, ConnectError> {
    if let Some(id) = cluster {
        options.servers = options.servers.with_cluster(id);
    }
    let lease = Duration::from_micros(saved.identity.lease_us);
    let trying = async {
        loop {
            let beginning = Beginning::Resume(Box::new(saved.clone()));
            match Line::connect(options.clone(), TERMS, beginning).await {
                Ok(line) => return Ok(Ok(line)),
                Err(ConnectError::Refused { .. }) => {
                    return Ok(Err("no agent ran for longer than its lease".to_owned()));
                }
                Err(error @ ConnectError::Name(_)) => return Err(error),
                Err(_) => sleep(JOIN_PAUSE).await,
            }
        }
    };
    let silent = "no lock server has responded within its lease".to_owned();
    timeout(lease, trying).await.unwrap_or(Ok(Err(silent)))
}

/// Starts a new session, however long the servers take, and sends the `attestation` for a lost session. If `is_first`,
/// the agent is just starting and has no lockspaces, so it fails on an error that waiting cannot fix.
pub(crate) async fn join(
    options: ConnectOptions,
    mut attestation: Option<Attest>,
    is_first: bool,
) -> Result<Result<Line, String>, ConnectError> {
    let mut has_warned = false;
    loop {
        let error = match Line::connect(options.clone(), TERMS, Beginning::Join(attestation)).await
        {
            Ok(line) => return Ok(Ok(line)),
            Err(error @ (ConnectError::Name(_) | ConnectError::Tls { .. })) if is_first => {
                return Err(error);
            }
            Err(error) => error,
        };
        if matches!(error, ConnectError::Refused { .. }) {
            attestation = None;
        }
        if !std::mem::replace(&mut has_warned, true) {
            warn(&format!("{error}; the agent keeps trying"));
        }
        sleep(JOIN_PAUSE).await;
    }
}
