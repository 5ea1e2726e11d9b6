//! Fetches the granted and waiting locks of one resource for `Inspect.Graph`, at a cost that does not depend on other
//! locks or sessions. They come from the *master*, the server that keeps the resource's slot (shard of the lock table).

use dlm_core::deadlock::ResourceView;
use dlm_core::scan::QueueCursor;
use dlm_core::{Epoch, ResourceName};
use glockwork_proto::limits::LOCKS_PER_PAGE_MAX;
use glockwork_proto::render::Names;
use glockwork_proto::{render, wire};
use glockwork_views::graph::part::ONE_RESOURCE_KEY;
use tonic::metadata::MetadataValue;

use super::ask::{in_time, master};
use super::graph::{Scope, ask};
use super::{Look, pieces};
use crate::aside::compute;
use crate::error::LookError;
use crate::view::history::place;

/// Returns a graph with only this resource's locks, and without names, tasks or edges.
pub(super) async fn of_resource<L: Look>(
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
        let reply = in_time(ask(master(look, server).await?, request)).await;
        let server = server.0;
        let reply = reply.map_err(|why| LookError::NotReached { server, why });
        return Ok(reply?.into_inner().0);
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
