//! Handles a server that has no fence configured, in a cluster whose other servers have one.
//!
//! A volume may rely on the other servers' fence without having opened its lockspace as `fenced`. If this server
//! treated the expiry of a lease as sufficient for such a volume, it could release the locks of a node that is still
//! writing. So it never does. If it is the leader when a fence is due, it offers the leadership to a server that has a
//! fence.
//!
//! For this, each server keeps a list of the *fencing* servers. A server counts as fencing until it replies that it has
//! no fence. It still counts while it is down. It even counts after its removal from the cluster, until another member
//! has a fence. The servers therefore store the list on disk, and pass it on to new servers. After a server starts, it
//! assumes that some other server has a fence until a majority has replied.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dlm_core::cluster::{FenceNeed, Master};
use dlm_core::{ServerId, SessionId};
use glockwork_proto::wire::{self, cluster_client::ClusterClient};
use glockwork_views::protection::FENCING_SERVERS_KEY;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
use tonic::metadata::MetadataMap;
use tracing::{info, warn};

use super::context::ServiceContext;
use crate::fence::VOLUMES_NEED_A_FENCE;
use crate::fence::servers::Servers;
use crate::machine::FenceRule;
use crate::machine::ServerMachine;
use crate::runtime::{Handle, Stopping};
use crate::storage::StorageError;
use crate::storage::note::{self, FENCING_SERVERS};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The shorter polling interval that applies until a majority has replied, because the locks of dead nodes may be
/// waiting for these replies.
const FIRST_LOOKS_EVERY: Duration = Duration::from_millis(200);
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(2);

/// For each server that has replied, its list of the fencing servers. A server with a fence lists itself.
type Replies = BTreeMap<u64, BTreeSet<u64>>;

/// What the task needs of the server's state.
struct Seen {
    running: Vec<Master>,
    /// Whether each member votes.
    members: BTreeMap<u64, bool>,
    has_leader: bool,
    is_served: bool,
    /// The sessions that wait for a fence, if this server leads.
    waiting: Vec<SessionId>,
}

impl Seen {
    fn of(machine: &ServerMachine) -> Self {
        let (state, members) = (machine.state(), machine.replica().members().iter());
        let leads = machine.leader() == Some(machine.server());
        let waiting = machine
            .fences_wanted()
            .filter(|(_, need)| leads && *need == FenceNeed::Command);
        Self {
            running: state.running().collect(),
            members: members.map(|(server, one)| (server.0, one.voter)).collect(),
            has_leader: machine.leader().is_some(),
            is_served: state.slots().all(|(_, slot)| slot.serving),
            waiting: waiting.map(|(session, _)| session).collect(),
        }
    }

    fn is_majority(&self, answers: &Replies) -> bool {
        let voters = || self.members.iter().filter(|(_, votes)| **votes);
        2 * voters()
            .filter(|(one, _)| answers.contains_key(one))
            .count()
            > voters().count()
    }
}

impl ServiceContext {
    /// Reads the stored list. A server with a fence clears it instead, because it would not keep it up to date.
    pub(crate) fn load_fencing_servers(&self, dir: &Path) -> Result<(), StorageError> {
        let stored = parse(&note::read(dir, FENCING_SERVERS)?);
        if self.fencer.is_none() {
            self.fencing_servers.send_replace(stored);
        } else if !stored.is_empty() {
            note::write(dir, FENCING_SERVERS, "")?;
        }
        Ok(())
    }

    pub(super) fn name_fencing_servers(&self, metadata: &mut MetadataMap) {
        let list = text(&self.fencing_servers.borrow());
        if !list.is_empty() {
            metadata.insert(
                FENCING_SERVERS_KEY,
                list.parse().expect("digits and spaces"),
            );
        }
    }

    /// Tracks which other servers have a fence. Never returns.
    pub(crate) async fn follow_fences(self: Arc<Self>, handle: Handle, dir: PathBuf) {
        let _ = self.follow_fences_until_stop(&handle, &dir).await;
        std::future::pending().await
    }

    async fn follow_fences_until_stop(
        self: &Arc<Self>,
        handle: &Handle,
        dir: &Path,
    ) -> Result<(), Stopping> {
        let (mut knows, mut answered, mut offered) = (false, Vec::new(), (Vec::new(), Vec::new()));
        loop {
            sleep(if knows { LOOK_EVERY } else { FIRST_LOOKS_EVERY }).await;
            let seen = handle.look(|machine, _| Seen::of(machine)).await?;
            // Do not add load during a failover, unless the failover may be waiting for the replies.
            let is_urgent = !knows || !seen.waiting.is_empty();
            let is_stale = !knows || seen.running != answered;
            if seen.has_leader && is_stale && (seen.is_served || is_urgent) {
                let answers = self.ask_for_fences().await;
                knows |= seen.is_majority(&answers);
                if seen
                    .running
                    .iter()
                    .all(|one| answers.contains_key(&one.server.0))
                {
                    answered.clone_from(&seen.running);
                }
                let fencing = merge(&answers, &seen.members);
                let rule = match knows && fencing.is_empty() {
                    true => FenceRule::NONE,
                    false => VOLUMES_NEED_A_FENCE,
                };
                handle.set_fence_rule(rule).await?;
                self.keep_fencing_servers(fencing, dir).await;
            }
            self.offer_lead(seen, &mut offered).await;
        }
    }

    /// Transfers the leadership to a fencing server if sessions are waiting for a fence. Each server process gets the
    /// offer only once for the same sessions. This avoids a loop: a server that would have to fence its own host passes
    /// the leadership on, perhaps back to this server.
    async fn offer_lead(
        self: &Arc<Self>,
        seen: Seen,
        (sessions, took): &mut (Vec<SessionId>, Vec<Master>),
    ) {
        if seen.waiting.is_empty() {
            return;
        }
        took.retain(|one| *sessions == seen.waiting && seen.running.contains(one));
        *sessions = seen.waiting;
        for process in seen.running {
            let ServerId(server) = process.server;
            let can_fence = self.fencing_servers.borrow().contains(&server)
                && seen.members.get(&server) == Some(&true);
            if can_fence && !took.contains(&process) && self.hand_over(process.server).await {
                info!(
                    "this server has no fence configured, and has transferred the leadership to server {server}"
                );
                return took.push(process);
            }
        }
    }

    /// Returns the replies that arrive in time, and this server's own list.
    async fn ask_for_fences(&self) -> Replies {
        let (others, mut asking) = (self.others.borrow().clone(), JoinSet::new());
        for (server, endpoint) in others {
            let channel = self.channels.lazy(server, &endpoint);
            asking.spawn(timeout(ANSWER_WAIT_MAX, async move {
                let request = wire::ClusterStatusRequest { local: true };
                let reply = ClusterClient::new(channel.ok()?)
                    .status(request)
                    .await
                    .ok()?;
                let list = reply.metadata().get(FENCING_SERVERS_KEY);
                let list = list.and_then(|list| list.to_str().ok()).unwrap_or("");
                Some((server.0, parse(list)))
            }));
        }
        let theirs = asking.join_all().await.into_iter().flatten().flatten();
        let own = (self.server.0, self.fencing_servers.borrow().clone());
        theirs.chain([own]).collect()
    }

    async fn keep_fencing_servers(&self, fencing: BTreeSet<u64>, dir: &Path) {
        let (list, dir) = (text(&fencing), dir.to_owned());
        if self.fencing_servers.send_replace(fencing.clone()) == fencing {
            return;
        }
        if !list.is_empty() {
            warn!(
                "this server has no fence configured, but volumes rely on the fence of the servers {list}; copy \
                 their fence settings to this server"
            );
        }
        if let Ok(Err(error)) =
            spawn_blocking(move || note::write(&dir, FENCING_SERVERS, &list)).await
        {
            warn!("{error}");
        }
    }
}

/// Returns the fencing servers. A server's report about itself overrides what other servers remember about it.
fn merge(answers: &Replies, members: &BTreeMap<u64, bool>) -> BTreeSet<u64> {
    let has_fence = |server: &u64| answers.get(server).map(|own| own.contains(server));
    let has_successor = members.keys().any(|one| has_fence(one) == Some(true));
    let counts =
        |one: &u64| has_fence(one).unwrap_or_else(|| members.contains_key(one) || !has_successor);
    answers.values().flatten().copied().filter(counts).collect()
}

fn text(servers: &BTreeSet<u64>) -> String {
    Vec::from_iter(servers.iter().map(u64::to_string)).join(" ")
}

/// Parses a list. A malformed number counts as a removed server.
fn parse(list: &str) -> BTreeSet<u64> {
    list.split_whitespace()
        .map(|word| word.parse().unwrap_or(0))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fence_counts_until_its_server_denies_it_or_has_a_successor() {
        let members = [(2, true), (3, true), (4, true)].into();
        for (case, second, third, expected) in [
            ("nobody has one", "", "", ""),
            ("another has one", "2", "", "2"),
            ("its server is down", "4", "", "4"),
            ("its server was removed", "1", "", "1"),
            ("a member has taken its place", "2", "1 4", "2 4"),
            ("the operator has taken it away", "", "2", ""),
        ] {
            let answers = [(2, parse(second)), (3, parse(third))].into();
            assert_eq!(text(&merge(&answers, &members)), expected, "{case}");
        }
    }
}
