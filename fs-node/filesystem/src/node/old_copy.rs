//! Lets a mount's service act on an *old copy* of the volume, which is a disk that has lost completed writes.
//! `counting.rs` notices such a loss while the node runs.

use std::time::Duration;

use dlm_admin::internal::OLD_COPY;
use glockwork_volume::{Access, Device};

use super::{Node, attestation};
use crate::stop_points::stop_point;
use crate::store::DeviceFile;
use crate::volume::Volume;

/// How long a withdrawn node tries to tell the cluster that it has stopped writing.
const ATTESTING_MAX: Duration = Duration::from_secs(10);

/// Marks the node's disk as an old copy, which stops all nodes, and withdraws this node. Waits while the node is paused.
pub fn withdraw(node: &Node) {
    let filesystem = &node.inner.filesystem;
    filesystem.volume.device().give_up_old_copy();
    filesystem.retirement.withdraw(&filesystem.volume, OLD_COPY);
}

/// Returns whether the node has withdrawn from an old copy. It does no I/O.
#[must_use]
pub fn is_known(node: &Node) -> bool {
    let volume = &node.inner.filesystem.volume;
    !volume.store().is_read_only() && volume.device().is_old_copy()
}

/// Returns whether a failed node's disk is an old copy, which [`is_known`] then reports too. Opens the disk again, as a
/// rejoin would.
#[must_use]
pub fn is_found(node: &Node) -> bool {
    let (volume, path) = (&node.inner.filesystem.volume, &node.inner.path);
    if volume.store().is_read_only() {
        return false;
    }
    let is_same_volume = || {
        Device::find(path, Access::Read)
            .is_ok_and(|it| it.superblock().uuid == volume.superblock().uuid)
    };
    let is_older = |disk: DeviceFile| volume.device().is_newer_than(&disk);
    if !is_known(node) && DeviceFile::open_to_inspect(path).is_ok_and(is_older) && is_same_volume()
    {
        volume.device().note_old_copy();
    }
    is_known(node)
}

/// Lets a starting node check its disk against its predecessor's counters, unless the disk has another volume.
pub(super) fn inherit_counters(volume: &Volume, predecessor: &Node) {
    let old = &predecessor.inner.filesystem.volume;
    let is_writable = [volume, old].iter().all(|it| !it.store().is_read_only());
    if is_writable && old.superblock().uuid == volume.superblock().uuid {
        volume.device().inherit_counters(old.device());
    }
}

/// Tells the cluster that a failed node, whose disk is an old copy, has stopped writing. All nodes withdraw from such a
/// disk, and the cluster would otherwise fence all their hosts.
pub fn attest(node: &Node) {
    let inner = &*node.inner;
    stop_point("before-giving-up-old-copy");
    inner.filesystem.volume.device().give_up_old_copy();
    inner.filesystem.volume.stop_writes();
    if let Some(own) = &inner.attestation {
        attestation::end(Some(own), &inner.client, inner.runtime(), ATTESTING_MAX);
    }
}
