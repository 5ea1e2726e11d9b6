//! `dlm cluster remove` and `dlm cluster reset`.
//!
//! `remove` takes a host and its lock server out of the cluster. It removes the host from the member list, which
//! revokes the host's certificates. Hosts that are down at the time learn of the removal when they next exchange member
//! lists.
//!
//! `reset` undoes the setup of the local host without informing the cluster. It is needed, for example, on a clone of a
//! host, or on the last host of a cluster.

use anyhow::{Result, bail, ensure};
use dlm_admin::inspect::{self, ClusterSession};
use dlm_locks::Servers;
use glockwork_proto::node::nodes_lockspace;

use crate::calls::{self, Request};
use crate::cluster_lock::{self, ClusterLock, retry};
use crate::member_list::{Digest, Host};
use crate::servers::{self, await_majority, server_count_advice};
use crate::store::Store;
use crate::{keys, units, volumes};

/// Removes a host. Runs all checks before it changes anything. Revokes the host's key last, because its mounts and its
/// server need the key to shut down cleanly.
pub async fn remove(store: &Store, name: &str, is_off: bool) -> Result<String> {
    let all = store.membership()?;
    if store.standing(&all).is_barred() {
        store.member()?;
    }
    let (id, host) = all.member_list.named(name)?;
    await_majority(store, &store.servers()?, host).await?;
    let mut others = all.member_list.clone();
    others.remove(id);
    // A server that has left no longer knows the leader.
    let servers = store.servers_of(&others).or_else(|_| store.servers())?;
    if is_off {
        ensure!(
            !answers(store, (id, host)).await?,
            "{name} responds, so it is not powered off; omit --powered-off"
        );
        // Do this before taking the cluster lock, because the host may have died while holding that lock.
        for session in await_sessions(store, &servers, id, |_| false).await? {
            inspect::confirm_unless_fenced(&servers, session).await?;
        }
    }
    cluster_lock::take(store, &servers, async |cluster_lock| {
        remove_under_cluster_lock(cluster_lock, name).await
    })
    .await
}

async fn answers(store: &Store, host: (&Digest, &Host)) -> Result<bool> {
    let request = Request::Exchange(store.membership()?.member_list);
    Ok(calls::ask(store, host, &request).await.is_ok())
}

async fn remove_under_cluster_lock(cluster_lock: &ClusterLock<'_>, name: &str) -> Result<String> {
    let (store, servers) = (cluster_lock.store, cluster_lock.servers);
    let silent = calls::exchange_with_all(store).await?;
    let all = store.membership()?;
    ensure!(
        !all.is_removed(),
        "this host has just been removed; run this on another host"
    );
    let (id, host) = all.member_list.named(name)?;
    await_majority(store, servers, host).await?;
    if !silent.contains(&host.name) {
        await_sessions(store, servers, id, |one| {
            takes_cluster_lock(one) || is_added_mount(one, host)
        })
        .await?;
        cluster_lock.check()?;
        match *host == all.own {
            true => drop(volumes::remove_here(store, None)?),
            false => calls::ask(store, (id, host), &Request::Unmount).await?,
        }
    }
    let unfenced = await_sessions(store, servers, id, takes_cluster_lock).await?;
    cluster_lock.check()?;
    let cluster = retry(store, async || servers::take_away(servers, host).await).await?;
    let replaced = replace_servers(cluster_lock, id, &silent).await?;
    let cluster = inspect::cluster(servers).await.unwrap_or(cluster);
    if *host == all.own {
        // Closing the session requires this host's certificate.
        cluster_lock.client.clone().close().await;
    }
    let silent = revoke(store, id).await?;

    let mut report = format!("{name} is removed, and its certificates are revoked.\n{replaced}");
    if !silent.is_empty() {
        report += &format!(
            "These hosts did not respond, and will learn of the removal when they are back: {}.\n",
            silent.join(", ")
        );
    }
    for session in unfenced {
        report += &format!(
            "Its files stay locked until it is fenced. Once it is powered off, run: dlm fence confirm {session}\n"
        );
    }
    Ok(report + server_count_advice(&cluster))
}

/// Starts lock servers on other hosts if the cluster has too few servers without the host `leaving`. Returns lines for
/// the report.
async fn replace_servers(
    cluster_lock: &ClusterLock<'_>,
    leaving: &Digest,
    silent: &[String],
) -> Result<String> {
    let mut report = String::new();
    loop {
        let mut member_list = cluster_lock.store.membership()?.member_list;
        member_list.remove(leaving);
        let is_fit =
            |host: &Host| servers::is_wanted(&member_list, host) && !silent.contains(&host.name);
        let fit = member_list.hosts.iter().filter(|(_, host)| is_fit(host));
        let Some((id, host)) = fit.min_by_key(|(_, host)| &host.name) else {
            return Ok(report);
        };
        match servers::give(cluster_lock, (id, host), silent).await {
            Ok(number) => report += &format!("{} now runs lock server {number}.\n", host.name),
            Err(why) => {
                let name = &host.name;
                cluster_lock.store.system.say(&format!(
                    "{name} has no lock server until you run dlm cluster init there: {why:#}"
                ));
                return Ok(report);
            }
        }
    }
}

/// Removes a host from the member list, and returns the names of the hosts that have not learned of the removal yet.
async fn revoke(store: &Store, id: &Digest) -> Result<Vec<String>> {
    let before = store.membership()?.member_list;
    let mut after = before.clone();
    after.remove(id);
    if *id != store.authority()?.id() {
        store.change(|all| all.member_list.remove(id))?;
        store.publish(keys::now())?;
    }
    // If this host removes itself, its own service learns of the removal only from the other hosts' replies. So the
    // service ends only after another host knows of the removal.
    let silent = calls::exchange(store, &after, &before.hosts).await;
    match store.find()? {
        Some(all) if all.member_list.removed.contains(id) => silent,
        Some(_) => {
            bail!("no other host responds; check glockwork-host.service there, and run this again")
        }
        None => Ok(silent.unwrap_or_default()),
    }
}

/// Returns whether the session belongs to a command that takes the cluster lock, as this command does.
fn takes_cluster_lock(session: &ClusterSession) -> bool {
    session.lockspaces == [cluster_lock::LOCKSPACE]
}

/// Returns whether the session belongs to a mount that `fs-node add` has set up. Other mounts have a process id in
/// their session names.
fn is_added_mount(session: &ClusterSession, host: &Host) -> bool {
    let is_listed = |name: &str| host.mounts.values().any(|one| one.volume.lockspace == name);
    let suffix = nodes_lockspace("");
    let mut volumes = session
        .lockspaces
        .iter()
        .filter_map(|name| name.strip_suffix(&suffix));
    !session.name.contains(':') && volumes.any(is_listed)
}

/// Waits until the host has only live sessions that `may_stay`. Returns its dead sessions that are not fenced yet.
async fn await_sessions(
    store: &Store,
    servers: &Servers,
    host: &Digest,
    may_stay: impl Fn(&ClusterSession) -> bool,
) -> Result<Vec<u64>> {
    let member_list = store.membership()?.member_list;
    retry(store, async || {
        let mut unfenced = Vec::new();
        for one in inspect::cluster(servers).await?.sessions {
            let Some((_, host)) = member_list.find(&one.name).filter(|(id, _)| *id == host) else {
                continue;
            };
            if one.awaits_fence() || one.is_silent() {
                unfenced.push(one.session);
            } else if one.is_live() && !may_stay(&one) {
                bail!(
                    "{} still has the session {}; end that program or power the host off, and run this again",
                    host.name,
                    one.name
                );
            }
        }
        Ok(unfenced)
    })
    .await
}

pub fn reset(store: &Store) -> Result<String> {
    if !store.own_directory().exists() {
        // After an interrupted command, this may be the only remaining step.
        let _ = store.system.systemctl(&["disable", units::HOST]);
        return Ok("dlm cluster has not set this host up, so nothing has changed.\n".into());
    }
    // This fails if a volume is busy, so do it before anything else has changed.
    volumes::remove_here(store, None)?;
    store.system.systemctl(&["stop", units::HOST])?;
    units::take_down(store)?;
    Ok("This host has no keys, mounts or lock server of its cluster any more.\n".into())
}
