//! Reads and changes the cluster's table of volumes. Any server forwards a change to the leader, because a host may be
//! unable to reach the leader itself.

use std::sync::Arc;
use std::time::Duration;

use dlm_core::ServerId;
use dlm_core::call::CallAnswer;
use glockwork_proto::wire::volumes_client::VolumesClient;
use glockwork_proto::wire::volumes_server::Volumes;
use glockwork_proto::wire::{
    ChangeVolumesReply, ChangeVolumesRequest, ListVolumesRequest, VolumeRecord, VolumeTable,
};
use prost::Message;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status};

use super::context::ServiceContext;
use crate::access::Caller;

/// The whole table must fit into one log entry.
const VOLUMES_BYTES_MAX: usize = 60 << 10;
const CHANGE_WAIT_MAX: Duration = Duration::from_secs(5);
const PEER_WAIT_MAX: Duration = Duration::from_secs(2);

/// `glockwork.v1.Volumes`.
#[derive(Debug)]
pub(crate) struct VolumesService(pub(crate) Arc<ServiceContext>);

#[tonic::async_trait]
impl Volumes for VolumesService {
    async fn list(
        &self,
        request: Request<ListVolumesRequest>,
    ) -> Result<Response<VolumeTable>, Status> {
        let caller = self.0.caller(&request)?;
        caller.check_look()?;
        Ok(Response::new(visible(&caller, self.own().await?)))
    }

    async fn change(
        &self,
        request: Request<ChangeVolumesRequest>,
    ) -> Result<Response<ChangeVolumesReply>, Status> {
        let caller = self.0.caller(&request)?;
        caller.check_look()?;
        let changing = timeout(
            CHANGE_WAIT_MAX,
            self.change_as(&caller, request.into_inner()),
        );
        let mut reply = changing.await.map_err(|_| no_leader())??;
        reply.table = reply.table.map(|table| visible(&caller, table));
        Ok(Response::new(reply))
    }
}

impl VolumesService {
    async fn change_as(
        &self,
        caller: &Caller,
        change: ChangeVolumesRequest,
    ) -> Result<ChangeVolumesReply, Status> {
        if is_change(&change) && caller.server().is_err() {
            // The required permissions depend on the records that are replaced, and this server's copy of the table may
            // lack these records.
            let before = self.at_leader(ChangeVolumesRequest::default()).await?;
            let Some(table) = before
                .table
                .as_ref()
                .filter(|it| it.revision == change.revision)
            else {
                return Ok(before);
            };
            let replaced = table.records.iter().filter(|it| replaces(&change, it));
            for record in replaced.chain(&change.put) {
                caller.lockspace(&record.lockspace)?;
            }
        }
        self.at_leader(change).await
    }

    async fn at_leader(
        &self,
        mut change: ChangeVolumesRequest,
    ) -> Result<ChangeVolumesReply, Status> {
        let handle = self.0.handle()?;
        let (leader, others) = handle
            .look(|machine, _| (machine.leader(), machine.other_voters()))
            .await?;
        let Some(leader) = leader.filter(|it| others.contains(it) && !change.forwarded) else {
            return self.lead(change, others).await;
        };
        change.forwarded = true;
        match VolumesClient::new(self.0.shared_channel(leader)?)
            .change(change)
            .await
        {
            Ok(reply) => Ok(reply.into_inner()),
            Err(status) if status.code() == Code::ResourceExhausted => Err(status),
            Err(_) => Err(no_leader()),
        }
    }

    async fn lead(
        &self,
        change: ChangeVolumesRequest,
        others: Vec<ServerId>,
    ) -> Result<ChangeVolumesReply, Status> {
        let mut reply = ChangeVolumesReply::default();
        let mut table = self.own().await?;
        if is_change(&change) && table.revision == change.revision && table.revision > 0 {
            reply.changed = self.propose(changed(table, change)?).await?;
        } else {
            // Even an empty entry proves that this server leads, and brings its copy up to date.
            self.propose(VolumeTable::default()).await?;
            table = self.own().await?;
            if table.revision == 0 {
                let theirs = self.newest_of(others).await?;
                if theirs.revision > 0 {
                    self.propose(theirs).await?;
                } else if is_change(&change) && change.revision == 0 {
                    reply.changed = self.propose(changed(table, change)?).await?;
                }
            }
        }
        reply.table = Some(self.own().await?);
        Ok(reply)
    }

    /// Asks the other voters for the table, which this server may have dropped while it ran version 0.1.2.
    async fn newest_of(&self, others: Vec<ServerId>) -> Result<VolumeTable, Status> {
        let (needed, mut asking) = (others.len().div_ceil(2), JoinSet::new());
        for channel in others.into_iter().flat_map(|it| self.0.shared_channel(it)) {
            let mut client = VolumesClient::new(channel);
            asking.spawn(timeout(PEER_WAIT_MAX, async move {
                client.list(ListVolumesRequest::default()).await
            }));
        }
        let replies = asking.join_all().await.into_iter().flatten().flatten();
        let tables = Vec::from_iter(replies.map(Response::into_inner));
        if tables.len() < needed {
            return Err(no_leader());
        }
        let newest = tables.into_iter().max_by_key(|it| it.revision);
        Ok(newest.unwrap_or_default())
    }

    /// Proposes a table, and returns whether it has replaced the previous table.
    async fn propose(&self, table: VolumeTable) -> Result<bool, Status> {
        match self.0.handle()?.propose_volumes(table).await? {
            CallAnswer::NotLeader(_) => Err(no_leader()),
            answer => Ok(answer == CallAnswer::Done),
        }
    }

    async fn own(&self) -> Result<VolumeTable, Status> {
        Ok(self
            .0
            .handle()?
            .look(|machine, _| machine.volumes().clone())
            .await?)
    }
}

fn is_change(request: &ChangeVolumesRequest) -> bool {
    !request.put.is_empty() || !request.remove.is_empty()
}

fn replaces(change: &ChangeVolumesRequest, record: &VolumeRecord) -> bool {
    change.remove.contains(&record.id) || change.put.iter().any(|it| it.id == record.id)
}

fn changed(mut table: VolumeTable, change: ChangeVolumesRequest) -> Result<VolumeTable, Status> {
    table.revision += 1;
    table.records.retain(|it| !replaces(&change, it));
    table.records.extend(change.put);
    match table.encoded_len() <= VOLUMES_BYTES_MAX {
        true => Ok(table),
        false => Err(Status::resource_exhausted(format!(
            "the records of volumes would exceed {VOLUMES_BYTES_MAX} bytes; remove a volume, or use /etc/fstab"
        ))),
    }
}

fn visible(caller: &Caller, mut table: VolumeTable) -> VolumeTable {
    table
        .records
        .retain(|it| caller.check_look_at(&it.lockspace).is_ok());
    table
}

fn no_leader() -> Status {
    Status::unavailable("the servers have no leader; see dlm status")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_that_would_not_fit_an_entry_is_refused() {
        for (bytes, code) in [
            (VOLUMES_BYTES_MAX / 2, None),
            (VOLUMES_BYTES_MAX, Some(Code::ResourceExhausted)),
        ] {
            let (mut record, mut change) =
                (VolumeRecord::default(), ChangeVolumesRequest::default());
            record.lockspace = "x".repeat(bytes);
            change.put.push(record);
            let result = changed(VolumeTable::default(), change);
            assert_eq!(result.err().map(|status| status.code()), code);
        }
    }
}
