//! Handles the inspection queries about one resource: its recent lock events, and its granted and waiting locks. Their
//! cost does not depend on other locks or sessions.
//!
//! The replies come from the *master*, the server that keeps the resource's *slot* (shard of the lock table). Another
//! server forwards the query there, unless it is `local`, that is, forwarded already. `Look` gives access to this
//! server's state.

use dlm_core::deadlock::ResourceView;
use dlm_core::scan::QueueCursor;
use dlm_core::{Epoch, ResourceName};
use glockwork_proto::limits::LOCKS_PER_PAGE_MAX;
use glockwork_proto::render::Names;
use glockwork_proto::wire::inspect_client::InspectClient;
use glockwork_proto::{convert, render, wire};
use glockwork_views::graph::part::ONE_RESOURCE_KEY;
use tonic::metadata::MetadataValue;

use super::ask::ask_master;
use super::graph::{Scope, fetch_part};
use super::{Look, pieces};
use crate::aside::compute;
use crate::error::LookError;
use crate::view;
use crate::view::history::place;

/// Returns a resource's history.
pub(super) async fn history<L: Look>(
    look: &L,
    request: wire::HistoryRequest,
) -> Result<wire::HistoryReply, LookError> {
    let name = convert::resource_name(&request.name)?;
    let (lockspace, wanted) = (request.lockspace.clone(), name.clone());
    let found = look.look(move |machine, now| {
        let place = place(machine, &lockspace, &wanted)?;
        let ours = place.master == Some(machine.server());
        let known = ours.then(|| view::history::history(machine, now, place, &wanted));
        Ok::<_, LookError>((place, known))
    });
    let (place, known) = found.await??;
    if let Some(known) = known {
        return Ok(render::history(known));
    }
    let slot = place.slot.number();
    let Some(server) = place.master.filter(|_| !request.local) else {
        return Err(LookError::NoMaster { slot });
    };
    let local = wire::HistoryRequest {
        local: true,
        ..request
    };
    let ask = |channel| async move { InspectClient::new(channel).history(local).await };
    ask_master(look, server, ask).await
}

/// Returns a graph with only this resource's locks, and without names, tasks or edges.
pub(super) async fn locks<L: Look>(
    look: &L,
    scope: &Scope,
    name: ResourceName,
    local: bool,
) -> Result<wire::GraphReply, LookError> {
    let (lockspace, wanted) = (scope.lockspace.clone(), name.clone());
    let found = look.look(move |machine, now| {
        place(machine, &lockspace, &wanted).map(|place| (place, machine.server(), now))
    });
    let (place, this, now) = found.await??;
    let slot = place.slot.number();
    let server = place.master.filter(|&it| it == this || !local);
    let server = server.ok_or(LookError::NoMaster { slot })?;
    if server != this {
        let mut request = scope.request();
        let name = MetadataValue::from_bytes(name.as_bytes());
        request.metadata_mut().insert_bin(ONE_RESOURCE_KEY, name);
        let (reply, _) = ask_master(look, server, |channel| fetch_part(channel, request)).await?;
        return Ok(reply);
    }
    let (mut found, mut cursor) = (None::<(Epoch, ResourceView)>, None::<QueueCursor>);
    while found.is_none() || cursor.is_some() {
        let read = pieces::step(look, name.clone(), move |name, machine, _| {
            let master = machine.served().find(|it| it.slot() == place.slot)?;
            let (table, of) = (master.table(), (place.lockspace, &*name));
            let part = table.view_part(of, cursor, LOCKS_PER_PAGE_MAX)?;
            Some((master.epoch(), part))
        });
        let (_, Some((epoch, mut part))) = read.await? else {
            return Ok(wire::GraphReply::default());
        };
        cursor = part.rest;
        match &mut found {
            Some((_, begun)) => begun.locks.append(&mut part.resource.locks),
            None => found = Some((epoch, part.resource)),
        }
    }
    Ok(wire::GraphReply {
        resources: compute(|| render::graph_resources(found.as_slice(), &Names::default(), now)),
        ..wire::GraphReply::default()
    })
}
