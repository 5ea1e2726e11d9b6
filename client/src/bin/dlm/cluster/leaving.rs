//! `dlm cluster remove`, which takes a host and its lock server out of the cluster, and `dlm cluster reset`, which
//! undoes this host's set-up without telling the cluster. Each host runs a service that exchanges the *roster*, the
//! list of trusted hosts, with the others.

use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use dlm_admin::inspect::{self, ClusterServer, ClusterSession, ClusterStatus};
use dlm_admin::machine::systemctl;
use dlm_locks::{DEFAULT_PORT, Servers};

use super::calls::{self, Reply, Request};
use super::keys;
use super::roster::Host;
use super::service::exchange;
use super::store::Store;
use super::units;
use super::waiting::{retry_until_ok, server_count_advice};

/// Removes a host. Revokes its key last, because its mounts and its server need the key to shut down cleanly.
pub(super) async fn remove(store: &Store, name: &str, is_off: bool) -> Result<String> {
    let (own, roster) = (Arc::new(store.authority()?), store.membership()?.roster);
    let (id, host) = (roster.find(name))
        .with_context(|| format!("the cluster has no host {name}; dlm cluster list shows them"))?;
    let servers = store.servers()?;
    check_majority(&inspect::cluster(&servers).await?, host)?;
    let answer = calls::call(
        &own,
        (id, &host.address),
        &Request::Exchange(roster.clone()),
    )
    .await;
    if answer.is_ok() {
        ensure!(
            !is_off,
            "{name} answers, so it is not powered off; leave --powered-off out"
        );
        let unmounted = calls::call(&own, (id, &host.address), &Request::Unmount).await?;
        if let Reply::Refused(why) = unmounted {
            bail!("{name} says: {why}");
        }
    }
    let unfenced = end_sessions(&servers, name, is_off).await?;
    let cluster = retry_until_ok(async || drop_server(&servers, host).await).await?;

    let mut next = roster.clone();
    next.remove(id);
    let is_own = *id == own.id();
    if !is_own {
        store.change(|all| all.roster.remove(id))?;
        store.publish(keys::now())?;
    }
    // If this host removes itself, its own service learns of the removal only from the other hosts' answers. So the
    // service ends only after another host knows of the removal.
    let mut silent = exchange(store, &own, &next, &roster.hosts).await?;
    ensure!(
        store
            .find()?
            .is_none_or(|all| all.roster.removed.contains(id)),
        "no other host answers; check glockwork-host.service there, and run this again"
    );
    silent.sort();
    let mut report = format!("{name} is removed, and its certificates are revoked.\n");
    if !silent.is_empty() {
        report += &format!(
            "These hosts did not answer, and will learn of the removal when they are back: {}.\n",
            silent.join(", ")
        );
    }
    for session in unfenced {
        report += &format!(
            "Its files wait for its fence. Once it is powered off, run: dlm fence confirm {session}\n"
        );
    }
    Ok(report + server_count_advice(&cluster))
}

/// Finds a host's lock server by both number and address: two hosts that joined at once through different hosts can
/// share a number.
fn server_of<'a>(cluster: &'a ClusterStatus, host: &Host) -> Option<&'a ClusterServer> {
    let endpoint = host.endpoint(DEFAULT_PORT);
    let mut all = cluster.servers.iter();
    all.find(|one| Some(one.server) == host.server && one.peer_endpoint == endpoint)
}

fn check_majority(cluster: &ClusterStatus, host: &Host) -> Result<()> {
    ensure!(
        cluster.leader.is_some(),
        "the cluster has no leader; start more of its servers, or see docs/recovery.md if most are lost"
    );
    let leaving = server_of(cluster, host).map(|one| one.server);
    let others = cluster
        .servers
        .iter()
        .filter(|one| Some(one.server) != leaving);
    let voters = Vec::from_iter(others.filter(|one| one.role == "voter"));
    ensure!(
        !voters.is_empty(),
        "{} runs the only lock server; to end the cluster, run dlm cluster reset on each host",
        host.name
    );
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

/// Waits until the host has no live session, and returns its dead sessions that are not fenced yet. With `is_off`,
/// confirms their fences instead.
async fn end_sessions(servers: &Servers, name: &str, is_off: bool) -> Result<Vec<u64>> {
    let is_on_host = |session: &ClusterSession| {
        let host = session.name.split(':').next().unwrap_or_default();
        keys::host_name(host).is_ok_and(|host| host == name)
    };
    let sessions = retry_until_ok(async || {
        let mut sessions = inspect::cluster(servers).await?.sessions;
        sessions.retain(is_on_host);
        match sessions
            .iter()
            .find(|one| one.state == "live" && !one.is_silent())
        {
            Some(live) => Err(anyhow!(
                "{name} still has the session {}; end that program or power the host off, and run this again",
                live.name
            )),
            None => Ok(sessions),
        }
    });
    let dead = sessions
        .await?
        .into_iter()
        .filter(|one| one.state == "dead" || one.is_silent());
    let mut unfenced = Vec::from_iter(dead.map(|one| one.session));
    if is_off {
        for session in unfenced.drain(..) {
            inspect::confirm_fence(servers, session).await?;
        }
    }
    Ok(unfenced)
}

/// Succeeds if the host's server has left. Otherwise asks the leader to remove it.
async fn drop_server(servers: &Servers, host: &Host) -> Result<ClusterStatus> {
    let cluster = inspect::cluster(servers).await?;
    ensure!(
        cluster.leader.is_some(),
        "the cluster has no leader; run this again once it has one"
    );
    let Some(server) = server_of(&cluster, host) else {
        return Ok(cluster);
    };
    if server.role != "leaving" {
        inspect::remove_server(servers, server.server).await?;
    }
    bail!(
        "server {} has not left yet; see dlm status, and run this again",
        server.server
    )
}

pub(super) fn reset(store: &Store) -> Result<String> {
    if !store.own_directory().exists() {
        return Ok("dlm cluster has not set this host up, so nothing has changed.\n".into());
    }
    // This fails if a volume is busy, so do it before anything else has changed.
    units::remove_volumes()?;
    systemctl(&["stop", units::HOST])?;
    units::take_down(store)?;
    Ok("This host has no keys, mounts or lock server of its cluster any more.\n".into())
}
