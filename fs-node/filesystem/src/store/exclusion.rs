//! Prevents a node from mounting while `mkfs`, `replay` or `quotacheck` writes to the volume.
//!
//! On one host, nodes and commands put a mark on the volume, a [`Usage`], which the other processes respect. Across
//! hosts, they look for each other's sessions at the lock servers. The command joins under [`writer_name`] and then
//! looks for nodes. A node opens the volume's lockspace and then looks for that name. So at least one of the two sees
//! the other.
//!
//! The command cannot simply take a cluster lock. In the volume's lockspace, dead nodes keep their locks, and the
//! cluster would assign the replay of their journals to the command. A node may lack the permission to use any other
//! lockspace.

use std::io;
use std::path::Path;

use dlm_admin::inspect;
use dlm_locks::Client;
use fs_core::gfs2::disk::Superblock;
use glockwork_volume::mkfs::Uuid;
use glockwork_volume::{Usage, Use};

use super::reservations::{self, SharedDisk};
use super::{Store, VolumeError};

/// Returns the name of the session that a program keeps while it writes this volume without mounting it. No node of the
/// cluster mounts the volume while such a session lives.
#[must_use]
pub fn writer_name(superblock: &Superblock) -> String {
    format!("offline-{}", Uuid(superblock.uuid))
}

/// Marks the volume as mounted, for commands on this host. Fails if such a command is writing to the volume.
pub(crate) fn mark_mounted(path: &Path) -> Result<Usage, VolumeError> {
    Usage::begin(path, Use::Mount).map_err(|source| refused(path, source))
}

/// Returns the volume's disk if it is set to use persistent reservations. A reservation key belongs to a host, so the
/// node must then be this host's only node. An earlier node counts as running until its last write has ended, because
/// the new key would let that write through.
pub(crate) fn disk_with_reservations(
    path: &Path,
    device: &dyn Store,
    usage: &Usage,
) -> Result<Option<SharedDisk>, VolumeError> {
    let failed = |source| refused(path, source);
    let disk = reservations::disk_of(path, device).map_err(failed)?;
    if disk.is_some() && usage.is_shared().map_err(failed)? {
        let why = "it uses reservations, which allow only one node per host, and another node has it mounted here; \
                   use a bind mount of that mount, or unmount it first";
        return Err(failed(io::Error::new(io::ErrorKind::ResourceBusy, why)));
    }
    Ok(disk)
}

/// Excludes all other nodes and commands on this host from the volume. Fails if one of them is using the volume.
pub(crate) fn mark_exclusive(path: &Path, writes: bool) -> Result<Usage, VolumeError> {
    Usage::begin_alone(path, writes).map_err(|source| refused(path, source))
}

/// Checks that no command on another host is writing to the volume. A node should call this twice. Only a check after
/// it has opened the volume's lockspace is conclusive. But by then the cluster may have assigned the node a journal
/// replay, so that the node cannot leave cleanly. A check before opening the lockspace usually avoids that.
pub(crate) async fn check_no_offline_writer(
    path: &Path,
    superblock: &Superblock,
    client: &Client,
) -> Result<(), VolumeError> {
    let sessions = match inspect::cluster(client.servers()).await {
        Ok(cluster) => cluster.sessions,
        Err(error) => {
            tracing::warn!(
                %error,
                "mounting without knowing whether a command on another host is modifying the unmounted volume"
            );
            return Ok(());
        }
    };
    let name = writer_name(superblock);
    if !sessions.iter().any(|one| one.name == name && one.is_live()) {
        return Ok(());
    }
    let why = format!("mount --alone, {}", Use::Write.refusal());
    Err(refused(
        path,
        io::Error::new(io::ErrorKind::ResourceBusy, why),
    ))
}

fn refused(path: &Path, source: io::Error) -> VolumeError {
    let path = path.into();
    VolumeError::Open { path, source }
}
