//! `Line`, the low-level session with which `dlm agent` takes locks on behalf of local programs.
//!
//! Those programs must keep their locks while the agent restarts. So every reply and callback is delivered as a
//! `Report`. The agent can then store the state of each lock, and a new process can continue the session.
//!
//! Unlike a [`Client`], a `Line` does not end its session when it is dropped, because that would release locks that
//! other programs are still using.

use std::collections::BTreeMap;

use dlm_core::Owner;
use glock_core::session::Request;
use glockwork_proto::Name;
use tokio::sync::mpsc;

use crate::client::{Beginning, Client, ConnectOptions, Terms};
use crate::command::{Command, ReplyTo, Report};
use crate::error::ConnectError;
use crate::limits::TASK_NAMES_MAX;

/// The session, and its reports.
pub struct Line {
    /// The handle for reading the lease and closing the session.
    pub client: Client,
    /// The channel closes when the session ends. It is unbounded, but stays short because each request and each lock
    /// adds few reports.
    pub reports: mpsc::UnboundedReceiver<Report>,
}

impl Line {
    /// Begins the session, like [`Client::connect`].
    ///
    /// # Errors
    /// [`ConnectError::Refused`] if the session to continue is dead, and as [`Client::connect`].
    pub async fn connect(
        options: ConnectOptions,
        terms: Terms,
        beginning: Beginning,
    ) -> Result<Self, ConnectError> {
        let (sender, reports) = mpsc::unbounded_channel();
        let client = Client::begin(options, terms, beginning, Some(sender)).await?;
        // If owner 0 has a name, the servers' wait-for graph treats each lock as held by its owner, and none as cached.
        let tasks = BTreeMap::from([(Owner(0), Name::lossy("agent"))]);
        *client.session.shared.tasks() = tasks;
        Ok(Self { client, reports })
    }

    /// Starts a request. The caller keeps within [`crate::limits::OPERATIONS_IN_FLIGHT_MAX`].
    pub fn submit(&self, ticket: u64, request: Request) {
        let reply_to = ReplyTo::Report(ticket);
        let command = Command::Submit { request, reply_to };
        self.client.session.send(command);
    }

    /// Sets or removes an owner's name in listings.
    pub fn name(&self, owner: Owner, name: Option<&str>) {
        let mut tasks = self.client.session.shared.tasks();
        match name {
            Some(name) if tasks.len() < TASK_NAMES_MAX => tasks.insert(owner, Name::lossy(name)),
            _ => tasks.remove(&owner),
        };
    }
}
