//! Tracks the lock sessions that a `dlm` command has begun, so that the command can close them cleanly however its work
//! is interrupted.
//!
//! An abandoned session keeps its locks and queue positions until its lease expires, and is then fenced.

use std::time::Duration;

use dlm_locks::{Client, ConnectError, ConnectOptions, Lockspace};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use crate::error::CommandError;

/// How long [`close_all`] waits for a session that is still joining. Such a session has no lockspace, so it blocks no
/// other session and is not fenced.
const JOINING_MAX: Duration = Duration::from_millis(100);

static SESSIONS: Mutex<Vec<JoinHandle<Option<Client>>>> = Mutex::new(Vec::new());

/// Begins a session that lasts until [`close_all`], even if this future is dropped.
pub(crate) async fn connect(options: ConnectOptions) -> Result<Client, ConnectError> {
    let (sender, receiver) = oneshot::channel();
    let joining = tokio::spawn(async move {
        let joined = Client::connect(options).await;
        let _ = sender.send(joined.clone());
        joined.ok()
    });
    SESSIONS.lock().push(joining);
    receiver.await.expect("connecting does not panic")
}

/// Opens a lockspace. If a permission is missing, the error contains the server's message.
pub(crate) async fn open_lockspace(client: &Client, name: &str) -> Result<Lockspace, CommandError> {
    let opened = client.lockspace(name).await;
    opened.map_err(|error| client.denial().map_or_else(|| error.into(), Into::into))
}

/// Closes all sessions, and waits for the cluster as long as [`Client::close`] does.
pub(crate) async fn close_all() {
    let sessions = std::mem::take(&mut *SESSIONS.lock());
    let mut closing = JoinSet::new();
    for joining in sessions {
        closing.spawn(async move {
            if let Ok(Ok(Some(client))) = timeout(JOINING_MAX, joining).await {
                client.close().await;
            }
        });
    }
    closing.join_all().await;
}
