//! Starts a lock server on a host and adds it to the cluster, or removes a host's server.
//!
//! Each server needs a unique number. If two hosts joined at the same time, both could choose the next free number, so
//! these changes are made under the cluster lock (`cluster_lock.rs`).

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};

use anyhow::{Context, Result, anyhow, bail, ensure};
use dlm_admin::inspect::{self, ClusterServer, ClusterStatus};
use dlm_admin::machine;
use dlm_locks::{DEFAULT_PORT, Servers};

use crate::calls::{self, Reply, Request};
use crate::cluster_lock::{ClusterLock, retry};
use crate::keys::now;
use crate::member_list::{Digest, Host, MemberList, SERVERS_WANTED};
use crate::store::Store;
use crate::{identity, server_file, units};

/// Returns advice if the cluster has too few servers to survive the loss of one server.
#[must_use]
pub const fn server_count_advice(cluster: &ClusterStatus) -> &'static str {
    match cluster.servers.len() {
        1 => "Add two more hosts with dlm cluster invite, so that one of them may fail.\n",
        2 => machine::TWO_SERVERS,
        _ => "",
    }
}

/// Finds a host's lock server. The server's number is not enough, because version 0.1.1 could give the same number to
/// two hosts.
pub(crate) fn server_of<'a>(cluster: &'a ClusterStatus, host: &Host) -> Option<&'a ClusterServer> {
    let is_there = |at: &str| at == host.endpoint(DEFAULT_PORT) || server_file::is_former(host, at);
    cluster
        .servers
        .iter()
        .find(|one| Some(one.server) == host.server && is_there(&one.peer_endpoint))
}

/// Returns whether the host should get a server that it does not have yet.
pub(crate) fn is_wanted(member_list: &MemberList, host: &Host) -> bool {
    host.can_serve && host.server.is_none() && member_list.servers().len() < SERVERS_WANTED
}

/// Starts a server on the host `id`, and waits until the server is a Raft voter. `silent` names the unresponsive hosts,
/// which are not asked for their settings.
pub(crate) async fn give(
    cluster_lock: &ClusterLock<'_>,
    (id, host): (&Digest, &Host),
    silent: &[String],
) -> Result<u64> {
    let (store, cluster) = (
        cluster_lock.store,
        inspect::cluster(cluster_lock.servers).await?,
    );
    let number = match host.server {
        Some(number) => number,
        None => store.change(|all| {
            // The operator may have added a server by hand.
            let taken = cluster.servers.iter().map(|one| one.server);
            all.member_list.last_server = taken.fold(all.member_list.last_server, u64::max) + 1;
            all.member_list.last_server
        })?,
    };
    cluster_lock.share().await?;
    let shared = shared_settings(store, &cluster, silent).await?;
    let name = &host.name;
    match &shared {
        None => store.system.say(&format!(
            "no host has sent its server's settings; copy any fences, rules and leases to dlm-server.toml on {name}"
        )),
        Some(text) if server_file::has_fence(text) => store.system.say(&format!(
            "server {number} on {name} gets the other servers' fence settings; check that they work there, and that \
             they cover {name}"
        )),
        Some(_) => {}
    }
    if *id == store.authority()?.id() {
        start(store, number, shared.as_deref())?;
    } else {
        calls::ask(store, (id, host), &Request::Serve { number, shared }).await?;
    }
    // Whoever removes the host must know of its server.
    cluster_lock.share().await?;
    let host = Host {
        server: Some(number),
        ..host.clone()
    };
    await_voter(store, cluster_lock.servers, &host).await?;
    Ok(number)
}

/// Fetches the settings that should be equal on all servers. If they differ, prefers settings that configure fencing,
/// and then the leader's settings.
async fn shared_settings(
    store: &Store,
    cluster: &ClusterStatus,
    silent: &[String],
) -> Result<Option<String>> {
    let (own, mut found) = (store.authority()?, Vec::new());
    for (id, host) in &store.membership()?.member_list.hosts {
        if server_of(cluster, host).is_some()
            && !silent.contains(&host.name)
            && let Ok(Reply::Settings(text)) =
                calls::call(&own, (id, &host.address), &Request::Settings).await
        {
            found.push((
                server_file::has_fence(&text),
                host.server == cluster.leader,
                text,
            ));
        }
    }
    Ok(found.into_iter().max().map(|(.., text)| text))
}

/// Moves the data of this host's server aside if the data belongs to a cluster that `force-single` has replaced, and
/// the new cluster runs without this server. The server can then join the new cluster.
pub(crate) async fn set_former_data_aside(store: &Store) -> Result<()> {
    // `force-single` may have just run on this host.
    let _ = identity::learn(store).await;
    let all = store.member()?;
    let is_former = all
        .member_list
        .cluster
        .as_ref()
        .is_some_and(|it| it.generation > 0 && identity::has_foreign_data(store, it));
    let Some(data) = server_file::data_directory(&store.server_settings()).filter(|_| is_former)
    else {
        return Ok(());
    };
    store.system.systemctl(&["stop", units::SERVER])?;
    let cluster = await_voter(store, &store.servers()?, &Host::default()).await?;
    if server_of(&cluster, &all.own).is_some() {
        return Ok(());
    }
    let (old, aside) = (
        data.metadata()?,
        data.with_extension(format!("former-{}", now())),
    );
    fs::rename(&data, &aside).with_context(|| {
        format!(
            "empty {}, which cannot be moved, and run this again",
            data.display()
        )
    })?;
    DirBuilder::new().mode(old.mode()).create(&data)?;
    chown(&data, Some(old.uid()), Some(old.gid()))?;
    store.system.say(&format!(
        "the data of the former cluster are now in {}, which you can delete",
        aside.display()
    ));
    Ok(())
}

/// Starts this host's server, now and at every boot.
pub(crate) fn start(store: &Store, number: u64, shared: Option<&str>) -> Result<()> {
    let has_number = store.change(|all| {
        all.revise(|own| own.server = own.server.or(Some(number)));
        all.own.server == Some(number)
    })?;
    ensure!(
        has_number,
        "this host's lock server has a number other than {number}; run this again"
    );
    store.publish(now())?;
    if !store.has_server_settings()? {
        store.write_server_settings(number, shared)?;
        // The other servers' fence command may need a program that this host lacks.
        let checked = store.system.check_server_settings(&store.server_settings());
        checked.map_err(|why| anyhow!("{why}; then run dlm cluster init on that host"))?;
    }
    if store.update_server_peers()? {
        store.system.systemctl(&["try-restart", units::SERVER])?;
    }
    Ok(store
        .system
        .systemctl(&["enable", "--now", units::SERVER])?)
}

/// Waits until the cluster serves this host, and until the server of `host` votes, if it has one. Asks the leader to
/// add a missing server.
pub(crate) async fn await_voter(
    store: &Store,
    servers: &Servers,
    host: &Host,
) -> Result<ClusterStatus> {
    let waited = retry(store, async || {
        let cluster = inspect::cluster(servers).await?;
        ensure!(cluster.leader.is_some(), "the cluster has no leader");
        let Some(number) = host.server else {
            return Ok(cluster);
        };
        match cluster.servers.iter().find(|one| one.server == number) {
            None => inspect::add_server(servers, number, &host.endpoint(DEFAULT_PORT)).await?,
            Some(other) if server_of(&cluster, host).is_none() => bail!(
                "server {number} is at {} already, so remove this host and invite it again",
                other.peer_endpoint
            ),
            Some(ours) if ours.is_voter() && ours.report.is_some() => return Ok(cluster),
            Some(_) => {}
        }
        bail!("server {number} has not caught up with the cluster")
    });
    waited.await.map_err(|why| {
        anyhow!("{why:#}; see journalctl -u dlm-server, open port {DEFAULT_PORT} on all hosts, and run this again")
    })
}

/// Waits until the cluster has a quorum without the host's server. If that server was the leader and has just died, the
/// other servers must first elect a new leader.
pub(crate) async fn await_majority(store: &Store, servers: &Servers, host: &Host) -> Result<()> {
    let cluster = inspect::cluster(servers).await?;
    ensure!(
        cluster.leader.is_none() || !other_voters(&cluster, host).is_empty(),
        "{} runs the only lock server; to end the cluster, run dlm cluster reset on each host",
        host.name
    );
    if check_majority(&cluster, host).is_ok() {
        return Ok(());
    }
    store
        .system
        .say("waiting for a leader, and for a majority of the other lock servers");
    retry(store, async || {
        check_majority(&inspect::cluster(servers).await?, host)
    })
    .await
}

fn other_voters<'a>(cluster: &'a ClusterStatus, host: &Host) -> Vec<&'a ClusterServer> {
    let leaving = server_of(cluster, host).map(|one| one.server);
    let stays = |one: &&ClusterServer| one.is_voter() && Some(one.server) != leaving;
    cluster.servers.iter().filter(stays).collect()
}

fn check_majority(cluster: &ClusterStatus, host: &Host) -> Result<()> {
    ensure!(
        cluster.leader.is_some(),
        "the cluster has no leader; start more of its servers, or see docs/troubleshooting.md if a majority is lost"
    );
    let voters = other_voters(cluster, host);
    let running = voters
        .iter()
        .filter(|one| one.incarnation.is_some())
        .count();
    ensure!(
        2 * running > voters.len(),
        "without {}, too few lock servers would run; first start or remove those that dlm status shows as down",
        host.name
    );
    Ok(())
}

/// Succeeds if the host's server has left. Otherwise asks the leader to remove it.
pub(crate) async fn take_away(servers: &Servers, host: &Host) -> Result<ClusterStatus> {
    let cluster = inspect::cluster(servers).await?;
    ensure!(
        cluster.leader.is_some(),
        "the cluster has no leader; run this again once it has one"
    );
    let Some(server) = server_of(&cluster, host) else {
        return Ok(cluster);
    };
    if !server.is_leaving() {
        inspect::remove_server(servers, server.server).await?;
    }
    bail!(
        "server {} has not left yet; see dlm status, and run this again",
        server.server
    )
}
