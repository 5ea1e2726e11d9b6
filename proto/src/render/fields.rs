//! Encodes the fields that several messages share, such as the slot map.

use dlm_core::ValueBlock;
use dlm_core::cluster::ClusterOptions;
use dlm_core::link::{MasterPlace, PlaceOrigin, SlotMap};
use prost::bytes::Bytes;

use super::enums::lockspace_options;
use crate::wire;

pub(crate) fn value_bytes(value: &ValueBlock) -> Bytes {
    Bytes::copy_from_slice(value.as_bytes())
}

pub(super) fn nonce(nonce: u128) -> Bytes {
    Bytes::copy_from_slice(&nonce.to_be_bytes())
}

/// Encodes a lockspace's options.
#[must_use]
pub const fn options(options: ClusterOptions) -> wire::ClusterOptions {
    wire::ClusterOptions {
        locks: Some(lockspace_options(options.locks)),
        fenced: options.fenced,
        replayed: options.replayed,
    }
}

pub(super) fn slot_map(map: SlotMap) -> wire::SlotMap {
    // A handful of servers master all slots, so a linear search is cheaper than an index.
    let mut servers: Vec<MasterPlace> = Vec::new();
    let mut index_of = |master: MasterPlace| {
        let known = servers.iter().position(|server| *server == master);
        let index = known.unwrap_or_else(|| {
            servers.push(master);
            servers.len() - 1
        });
        index as u32
    };
    let slots = map.slots.into_iter().map(|place| wire::MapSlot {
        slot: place.slot.number(),
        epoch: place.epoch.0,
        since: place.since.0,
        planned: place.origin == PlaceOrigin::Planned,
        serving: place.serving,
        master: place.master.map(&mut index_of),
    });
    let slots = slots.collect();
    let servers = servers.into_iter().map(|master| wire::MapServer {
        server: master.server.0,
        incarnation: master.incarnation.0,
        endpoint: master.endpoint.into(),
    });
    wire::SlotMap {
        index: map.index.0,
        servers: servers.collect(),
        slots,
    }
}
