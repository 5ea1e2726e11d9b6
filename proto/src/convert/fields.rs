//! Decodes the protobuf fields that several messages of the lock protocol share. One is the *slot map*, which names the
//! master server for each of the 256 slots that resources hash into.

use dlm_core::cluster::{ClusterOptions, Name, Text};
use dlm_core::link::{MasterPlace, PlaceOrigin, SlotMap, SlotPlace};
use dlm_core::slot::SLOTS;
use dlm_core::{
    Epoch, Incarnation, LockspaceOptions, LogIndex, ResourceName, ServerId, SlotId, ValueBlock,
    ValueLength,
};

use crate::error::WireError;
use crate::wire;

/// Decodes a resource's name.
///
/// # Errors
/// [`WireError::ResourceNameLength`].
pub fn resource_name(bytes: &[u8]) -> Result<ResourceName, WireError> {
    ResourceName::new(bytes).map_err(|_| WireError::ResourceNameLength { bytes: bytes.len() })
}

/// Decodes a value block.
///
/// # Errors
/// [`WireError::ValueLength`].
pub fn value(bytes: &[u8]) -> Result<ValueBlock, WireError> {
    ValueBlock::new(bytes).map_err(|_| WireError::ValueLength { bytes: bytes.len() })
}

/// Decodes a lockspace's options.
///
/// # Errors
/// [`WireError::LockspaceOptions`].
pub fn lockspace_options(wire: wire::LockspaceOptions) -> Result<LockspaceOptions, WireError> {
    let wire::LockspaceOptions {
        value_length: bytes,
        breaks_deadlocks,
    } = wire;
    let value_length = match bytes {
        0 => Ok(ValueLength::default()),
        bytes => ValueLength::new(bytes as usize),
    };
    Ok(LockspaceOptions {
        value_length: value_length.map_err(|_| WireError::LockspaceOptions { bytes })?,
        breaks_deadlocks,
    })
}

/// Builds the error for a number that the enumeration `what` does not have.
pub(super) const fn unknown(what: &'static str, value: i32) -> WireError {
    WireError::Enumeration { what, value }
}

pub(super) fn required<T>(what: &'static str, field: Option<T>) -> Result<T, WireError> {
    field.ok_or(WireError::Missing { what })
}

/// Decodes each element of a repeated field.
pub(super) fn all<W, T, C: FromIterator<T>>(
    wire: Vec<W>,
    one: impl FnMut(W) -> Result<T, WireError>,
) -> Result<C, WireError> {
    wire.into_iter().map(one).collect()
}

pub(super) fn nonce(bytes: &[u8]) -> Result<u128, WireError> {
    let taken: Result<[u8; 16], _> = bytes.try_into();
    let bytes = bytes.len();
    taken
        .map(u128::from_be_bytes)
        .map_err(|_| WireError::NonceLength { bytes })
}

pub(super) fn text<const BYTES_MAX: usize>(
    what: &'static str,
    text: String,
) -> Result<Text<BYTES_MAX>, WireError> {
    Text::new(text).map_err(|why| WireError::Text { what, why })
}

pub(super) fn options(wire: wire::ClusterOptions) -> Result<ClusterOptions, WireError> {
    Ok(ClusterOptions {
        locks: lockspace_options(wire.locks.unwrap_or_default())?,
        fenced: wire.fenced,
        replayed: wire.replayed,
    })
}

pub(super) fn slot_id(number: u32) -> Result<SlotId, WireError> {
    SlotId::new(number).ok_or(WireError::Slot { number })
}

pub(super) fn lockspace_name(name: String) -> Result<Name, WireError> {
    text("a lockspace's name", name)
}

pub(super) fn slot_map(wire: wire::SlotMap) -> Result<SlotMap, WireError> {
    for count in [wire.slots.len(), wire.servers.len()] {
        if count > usize::from(SLOTS) {
            return Err(WireError::MapTooLong { count });
        }
    }
    let server = |one: wire::MapServer| -> Result<MasterPlace, WireError> {
        Ok(MasterPlace {
            server: ServerId(one.server),
            incarnation: Incarnation(one.incarnation),
            endpoint: text("a server's address", one.endpoint)?,
        })
    };
    let servers: Vec<MasterPlace> = all(wire.servers, server)?;
    let slots = wire.slots.iter().map(|one| place(one, &servers));
    Ok(SlotMap {
        index: LogIndex(wire.index),
        slots: slots.collect::<Result<_, _>>()?,
    })
}

fn place(wire: &wire::MapSlot, servers: &[MasterPlace]) -> Result<SlotPlace, WireError> {
    let master = |index: u32| {
        let found = servers.get(index as usize).cloned();
        found.ok_or(WireError::MapServer {
            index,
            servers: servers.len(),
        })
    };
    Ok(SlotPlace {
        slot: slot_id(wire.slot)?,
        epoch: Epoch(wire.epoch),
        since: LogIndex(wire.since),
        origin: if wire.planned {
            PlaceOrigin::Planned
        } else {
            PlaceOrigin::Lost
        },
        serving: wire.serving,
        master: wire.master.map(master).transpose()?,
    })
}
