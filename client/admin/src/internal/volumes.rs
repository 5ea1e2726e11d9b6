//! Reads and changes the lock servers' volume records.

use dlm_locks::Servers;
use glockwork_proto::wire::volumes_client::VolumesClient;
use glockwork_proto::wire::{
    ChangeVolumesReply, ChangeVolumesRequest, ListVolumesRequest, VolumeTable,
};

use crate::inspect::{InspectError, answer, channel};

/// Returns one server's copy of the volume records, which may be outdated.
pub async fn list(servers: &Servers) -> Result<VolumeTable, InspectError> {
    let (endpoint, channel) = channel(servers).await?;
    answer(
        &endpoint,
        VolumesClient::new(channel).list(ListVolumesRequest::default()),
    )
    .await
}

/// Sends a change to the leader, through any server.
pub async fn change(
    servers: &Servers,
    change: ChangeVolumesRequest,
) -> Result<ChangeVolumesReply, InspectError> {
    let (endpoint, channel) = channel(servers).await?;
    answer(&endpoint, VolumesClient::new(channel).change(change)).await
}
