//! Decides whether a node has to be fenced after its death, and opens the volume's lockspace accordingly.
//!
//! A lease cannot stop a write that is already on its way to the storage. If that write arrives after another node has
//! taken over the locks, it destroys the other node's data. So a node opens the lockspace with the option `fenced`,
//! unless the disk's persistent reservations do the fencing, or the volume is a local image (`store/local.rs`), on
//! which no write can arrive late.
//!
//! All nodes of a lockspace must agree on the option, but an image that is local to one host may be exported to others.
//! A node that needs no fence therefore joins fenced nodes as a fenced node. The reverse would be unsafe, and is refused.

use std::io;
use std::os::unix::fs::FileTypeExt;

use dlm_admin::inspect;
use dlm_admin::nodes::RESERVED_VALUE_BYTES;
use dlm_locks::{Client, ClusterOptions, CommandRefusal, LockError, Lockspace, ValueLength};

use super::{NodeConfig, NodeError};
use crate::store::VolumeError;
use crate::volume::Volume;

const OTHERS_TRUST_THE_LEASE: &str = "its other nodes are not fenced (the default up to version 0.1.4), so a delayed \
    write can corrupt it; either unmount it on all hosts and mount it again with --fenced, or accept that risk with \
    --fence lease. If those nodes have crashed, first mount and unmount it once with --fence lease. If it has no other \
    nodes, start the lock server with --data";
const OTHERS_ARE_FENCED: &str = "its other nodes are fenced; omit --fence lease";

/// What the cluster waits for before it releases a dead node's locks. [`NodeConfig::fenced`] overrides both values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fence {
    /// A fence, unless the volume uses persistent reservations or is an image on a local filesystem.
    #[default]
    IfNeeded,
    /// Only the end of the node's lease, unless the lock servers have a fence. A paused host or a delayed write can
    /// then corrupt the volume.
    Lease,
}

impl Fence {
    /// Returns whether the node has to open its lockspace as `fenced`.
    pub(super) fn is_required(self, volume: &Volume, has_reservations: bool) -> bool {
        let may_write_late = volume.device().unconfirmed.is_some();
        self == Self::IfNeeded && may_write_late && !has_reservations
    }
}

/// Opens the volume's lockspace, in which a dead node's locks stay until its journal is replayed. Also returns whether
/// the lockspace is `fenced`.
pub(super) async fn open_lockspace(
    client: &Client,
    config: &NodeConfig,
    fence: Fence,
    volume: &Volume,
) -> Result<(Lockspace, bool), NodeError> {
    let name = config.lockspace_of(volume.superblock());
    let mut options = ClusterOptions {
        fenced: config.fenced,
        replayed: true,
        ..ClusterOptions::default()
    };
    if volume.registration().is_some() {
        let length = ValueLength::new(RESERVED_VALUE_BYTES).map_err(LockError::from);
        options.locks.value_length = length.map_err(NodeError::Lockspace)?;
    }
    let opposite = ClusterOptions {
        fenced: !options.fenced,
        ..options
    };
    let mut opened = client.lockspace_with(&name, options).await;
    if let Err(LockError::LockspaceRefused(CommandRefusal::Options(existing))) = opened
        && existing == opposite
    {
        match (config.fenced, fence) {
            (true, _) => return Err(refused(config, OTHERS_TRUST_THE_LEASE)),
            (false, Fence::Lease) => return Err(refused(config, OTHERS_ARE_FENCED)),
            (false, Fence::IfNeeded) => options = opposite,
        }
        opened = client.lockspace_with(&name, options).await;
    }
    let lockspace = opened.map_err(|error| NodeError::opening(client, error))?;
    Ok((lockspace, options.fenced))
}

fn refused(config: &NodeConfig, why: &str) -> NodeError {
    let path = config.volume.clone();
    let source = io::Error::new(io::ErrorKind::ResourceBusy, why);
    VolumeError::Open { path, source }.into()
}

/// Warns if only the lease prevents a dead node from writing to a block device, which other hosts may share.
pub(super) async fn warn_if_unfenced(config: &NodeConfig) {
    let is_device = config
        .volume
        .metadata()
        .is_ok_and(|file| file.file_type().is_block_device());
    if !is_device || config.fenced {
        return;
    }
    if !inspect::has_fence_command(&config.servers)
        .await
        .unwrap_or(false)
    {
        tracing::warn!(
            "{} has no fence configured, so a suspended host or a write that the storage delays can damage it; run \
             fs-node reservations --on, set fence-command on the lock servers, or omit --fence lease on all nodes \
             (docs/fencing.md)",
            config.volume.display()
        );
    }
}
