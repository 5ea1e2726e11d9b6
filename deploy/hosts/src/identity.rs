//! Determines the cluster ID, and stores it in the member list that all hosts share.
//!
//! If a lock server that had lost its data started a new cluster, two clusters could grant the same locks. Once the
//! hosts know the ID, their programs reject any other cluster, and their servers never start a new cluster.
//!
//! The initial ID is the ID that a majority of the hosts' servers report. A host cannot simply trust its own server:
//! under an earlier version, that server may have lost its data and started a second cluster. Afterwards, only
//! `dlm-server force-single` changes the ID.

use std::fs;
use std::time::Duration;

use anyhow::Result;
use dlm_locks::{Servers, internal};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::member_list::Cluster;
use crate::server_file;
use crate::store::Store;

const ANSWER_WAIT_MAX: Duration = Duration::from_secs(3);

/// Records the cluster ID if it is unknown, or if `force-single` has replaced it on this host. Returns whether the ID
/// is known now.
pub(crate) async fn learn(store: &Store) -> Result<bool> {
    let known = store.membership()?.member_list.cluster;
    let found = match forced(store, known.as_ref()) {
        None if known.is_none() => match store.servers() {
            Ok(servers) => ask(&servers).await,
            Err(_) => None,
        },
        forced => forced,
    };
    if found.is_none() {
        return Ok(known.is_some());
    }
    store.change(|all| {
        all.member_list.cluster = all.member_list.cluster.take().max(found);
        all.may_found = false;
    })?;
    Ok(true)
}

/// Returns whether this host's server has the data of another cluster.
pub(crate) fn has_foreign_data(store: &Store, known: &Cluster) -> bool {
    stored_id(store).is_some_and(|id| id != known.id)
}

fn server_data(store: &Store, name: &str) -> Option<String> {
    fs::read_to_string(server_file::data_directory(&store.server_settings())?.join(name)).ok()
}

fn stored_id(store: &Store) -> Option<String> {
    let text = server_data(store, "identity")?;
    let id = text
        .lines()
        .find_map(|line| line.strip_prefix("cluster "))?;
    Some(format!("{:032x}", u128::from_str_radix(id, 16).ok()?))
}

/// Returns the new cluster if `force-single` has replaced the `known` cluster on this host.
fn forced(store: &Store, known: Option<&Cluster>) -> Option<Cluster> {
    // `force-single` writes these two files in the opposite order.
    let (id, former) = (stored_id(store)?, server_data(store, "former-clusters")?);
    let is_successor =
        !former.contains(&id) && known.is_none_or(|known| former.contains(&known.id));
    let generation = known.map_or(0, |known| known.generation).saturating_add(1);
    is_successor.then_some(Cluster { generation, id })
}

/// Returns the cluster that a majority of the servers report.
async fn ask(servers: &Servers) -> Option<Cluster> {
    let mut asking = JoinSet::new();
    for endpoint in servers.endpoints() {
        let channel = internal::transport(endpoint, servers.tls())
            .ok()?
            .connect_lazy();
        asking.spawn(timeout(ANSWER_WAIT_MAX, internal::cluster_id(channel)));
    }
    let ids = Vec::from_iter(asking.join_all().await.into_iter().flatten().flatten());
    let votes = |id: &u128| ids.iter().filter(|other| *other == id).count();
    let id = ids
        .iter()
        .find(|id| 2 * votes(id) > servers.endpoints().len())?;
    Some(Cluster {
        generation: 0,
        id: format!("{id:032x}"),
    })
}
