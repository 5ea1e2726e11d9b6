//! Reads the other lock servers' streams of live events for one client of `Inspect.Watch` (the *watcher*), with one
//! task per server. An unreachable server is retried until it returns or is removed from the cluster.

use std::collections::BTreeSet;

use dlm_core::ServerId;
use glockwork_proto::coverage::Unreachable;
use glockwork_proto::wire;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::super::Look;
use super::super::ask::{Other, others, with_timeout};
use crate::error::LookError;
use crate::limits::{REPLIES_QUEUED_MAX, WATCH_PULSE, WATCH_SILENCE_MAX};
use crate::view;

/// A message from the task that follows another server.
#[derive(Debug)]
pub(super) enum Update {
    /// The server sent a reply.
    Reply(ServerId, wire::WatchReply),
    /// The server is unreachable for now.
    Lost(ServerId, Unreachable),
    /// The server is no longer in the cluster.
    Removed(ServerId),
}

/// The tasks that follow the other servers. Dropping this aborts them.
pub(super) struct Others<L> {
    look: L,
    request: wire::WatchRequest,
    updates: mpsc::Sender<Update>,
    followed: BTreeSet<ServerId>,
    tasks: JoinSet<()>,
}

impl<L: Look> Others<L> {
    pub(super) fn new(look: L, request: &wire::WatchRequest) -> (Self, mpsc::Receiver<Update>) {
        let (updates, queue) = mpsc::channel(REPLIES_QUEUED_MAX);
        let request = wire::WatchRequest {
            local: true,
            ..request.clone()
        };
        let others = Self {
            look,
            request,
            updates,
            followed: BTreeSet::new(),
            tasks: JoinSet::new(),
        };
        (others, queue)
    }

    /// Spawns a task for each server that has none yet.
    pub(super) async fn follow_all(&mut self) -> Result<(), LookError> {
        let all = self.look.look(|machine, _| view::others(machine)).await?;
        for (server, _) in all {
            if self.followed.insert(server) {
                let follower = Follower {
                    look: self.look.clone(),
                    server,
                    request: self.request.clone(),
                    updates: self.updates.clone(),
                };
                self.tasks.spawn(follower.follow());
            }
        }
        while self.tasks.try_join_next().is_some() {}
        Ok(())
    }

    /// Returns the servers that have a task, whether reachable or not.
    pub(super) const fn followed(&self) -> &BTreeSet<ServerId> {
        &self.followed
    }

    /// Forgets a removed server, whose task has ended.
    pub(super) fn removed(&mut self, server: ServerId) {
        self.followed.remove(&server);
    }
}

struct Follower<L> {
    look: L,
    server: ServerId,
    request: wire::WatchRequest,
    updates: mpsc::Sender<Update>,
}

impl<L: Look> Follower<L> {
    async fn follow(self) {
        while let Some(found) = self.find().await {
            let why = match found {
                Ok(other) => {
                    let why = self.read(&other).await;
                    other.unreachable(why).1
                }
                Err(why) => why,
            };
            // The watcher may be gone by now.
            let lost = Update::Lost(self.server, why);
            if self.updates.send(lost).await.is_err() {
                return;
            }
            sleep(WATCH_PULSE).await;
        }
        let _ = self.updates.send(Update::Removed(self.server)).await;
    }

    /// Looks up the server's current address. Returns `None` if it is no longer in the cluster.
    async fn find(&self) -> Option<Result<Other, Unreachable>> {
        let mut all = others(&self.look, false).await.ok()?;
        let other = all
            .all
            .into_iter()
            .find(|other| other.server == self.server);
        match other {
            Some(other) => Some(Ok(other)),
            None => all.coverage.unreachable.remove(&self.server).map(Err),
        }
    }

    /// Forwards the server's replies until its stream ends, and returns why it ended.
    async fn read(&self, other: &Other) -> String {
        let client = wire::inspect_client::InspectClient::new(other.channel.clone());
        let mut client = client.max_decoding_message_size(glockwork_proto::FRAME_BYTES_MAX);
        let asked = with_timeout(client.watch(self.request.clone())).await;
        let mut stream = match asked {
            Ok(asked) => asked.into_inner(),
            Err(why) => return why,
        };
        loop {
            let message = timeout(WATCH_SILENCE_MAX, stream.message()).await;
            let reply = match message {
                Ok(Ok(Some(reply))) => reply,
                Ok(Ok(None)) => return "it stopped".to_owned(),
                Ok(Err(status)) => return status_reason(&status),
                Err(_) => return "it has stopped sending".to_owned(),
            };
            let update = Update::Reply(self.server, reply);
            if self.updates.send(update).await.is_err() {
                return "the watcher has left".to_owned();
            }
        }
    }
}

fn status_reason(status: &Status) -> String {
    match status.code() {
        tonic::Code::Unknown => "the connection to it broke".to_owned(),
        _ => status.message().to_owned(),
    }
}
