//! The part of `fs-node add` that assigns a directory to a volume in the lock servers' volume records.

use anyhow::{Result, bail, ensure};
use dlm_admin::inspect::Overview;
use glockwork_proto::wire::VolumeRecord;

use super::records::{Records, new_id};
use super::rules::{Candidate, on_directory};
use super::unit::candidate;
use crate::cluster_lock::{ClusterLock, retry};
use crate::member_list::{MOUNTS_MAX, MemberList};

/// Adds records for the directories that only hosts of earlier versions have mounted.
pub(super) fn with_older_hosts(
    mut records: Vec<VolumeRecord>,
    member_list: &MemberList,
) -> Result<Vec<VolumeRecord>> {
    for (_, directory, mount) in member_list.mounts() {
        if on_directory(&records, directory).is_none() {
            let bound = candidate(directory, mount).bound(&records, new_id()?);
            records.retain(|it| it.id != bound[0].id);
            records.extend(bound);
        }
    }
    Ok(records)
}

/// Fails if a responsive host has the volume mounted. A mount that comes back later is checked again.
pub(super) fn check_unmounted(
    record: &VolumeRecord,
    overview: &Overview,
    unit: &str,
) -> Result<()> {
    let sessions = overview.status.sessions.iter();
    let users = sessions
        .filter(|it| it.is_live() && !it.is_silent() && it.lockspaces.contains(&record.lockspace));
    let users = Vec::from_iter(users.map(|it| &*it.name));
    ensure!(
        users.is_empty(),
        "the volume is mounted on {}; first run systemctl stop {unit} there",
        users.join(", ")
    );
    Ok(())
}

/// Assigns the directory to the volume, with this fencing method and lease. If there are many records, deletes those
/// that no host uses.
pub(super) async fn bind(
    cluster_lock: &ClusterLock<'_>,
    (volume, short_lease): (&Candidate, bool),
    disk: Option<&str>,
    member_list: Option<&MemberList>,
) -> Result<()> {
    let is_unused = |record: &&VolumeRecord| {
        let id = (&*record.uuid, &*record.lockspace);
        id != volume.id()
            && member_list.is_some_and(|all| all.mounts().all(|(.., it)| it.volume.id() != id))
    };
    retry(cluster_lock.store, async || {
        let mut records = Records::read(cluster_lock.servers).await?;
        let mut put = volume.bound(&records.all, new_id()?);
        put[0].fenced = volume.is_fenced;
        put[0].short_lease = short_lease;
        if let Some(disk) = disk {
            put[0].disk = disk.into();
        }
        // The records are in the order of their last change.
        let excess = records.all.len().saturating_sub(MOUNTS_MAX);
        let remove = records
            .all
            .iter()
            .filter(is_unused)
            .take(excess)
            .map(|it| it.id)
            .collect();
        cluster_lock.check()?;
        if !records.change(cluster_lock.servers, put, remove).await? {
            bail!("other hosts keep changing the records of volumes; run this again");
        }
        Ok(())
    })
    .await
}
