//! Fetches a resource's recent lock events from its master, the server that keeps its locks.

use glockwork_proto::{convert, render, wire};

use super::Look;
use super::ask::{self, in_time};
use crate::error::LookError;
use crate::view::history::{history, place};

/// Returns a resource's history, forwarding the request if another server is its master.
pub(super) async fn of_resource<L: Look>(
    look: &L,
    request: wire::HistoryRequest,
) -> Result<wire::HistoryReply, LookError> {
    let name = convert::resource_name(&request.name)?;
    let (lockspace, wanted) = (request.lockspace.clone(), name.clone());
    let found = look.look(move |machine, now| {
        let place = place(machine, &lockspace, &wanted)?;
        let ours = place.master == Some(machine.server());
        let known = ours.then(|| history(machine, now, place, &wanted));
        Ok::<_, LookError>((place, known))
    });
    let (place, known) = found.await??;
    if let Some(known) = known {
        return Ok(render::history(known));
    }
    let slot = place.slot.number();
    let Some(master) = place.master.filter(|_| !request.local) else {
        return Err(LookError::NoMaster { slot });
    };
    let mut client = wire::inspect_client::InspectClient::new(ask::master(look, master).await?);
    let local = wire::HistoryRequest {
        local: true,
        ..request
    };
    let reply = in_time(client.history(local)).await;
    let reply = reply.map_err(|why| LookError::NotReached {
        server: master.0,
        why,
    });
    Ok(reply?.into_inner())
}
