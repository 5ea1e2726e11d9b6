//! Encodes the fields that several protobuf messages share, such as enumerations and the map of slots (shards).

use dlm_core::cluster::ClusterOptions;
use dlm_core::deadlock::{Queue, Reason, Role};
use dlm_core::link::{MasterPlace, PlaceOrigin, SlotMap};
use dlm_core::{LockspaceOptions, Mode, Refusal, ResourceName, Status, ValueBlock};
use prost::bytes::Bytes;

use crate::wire;

pub(super) fn name_bytes(name: &ResourceName) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

pub(super) fn value_bytes(value: &ValueBlock) -> Bytes {
    Bytes::copy_from_slice(value.as_bytes())
}

pub(super) fn u128_bytes(number: u128) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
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

#[must_use]
pub const fn mode(mode: Mode) -> wire::Mode {
    match mode {
        Mode::Nl => wire::Mode::Nl,
        Mode::Cr => wire::Mode::Cr,
        Mode::Cw => wire::Mode::Cw,
        Mode::Pr => wire::Mode::Pr,
        Mode::Pw => wire::Mode::Pw,
        Mode::Ex => wire::Mode::Ex,
    }
}

pub(crate) fn mode_or_none(value: Option<Mode>) -> wire::Mode {
    value.map_or(wire::Mode::Unspecified, mode)
}

pub(crate) const fn status(status: Status) -> (wire::Status, wire::Refusal) {
    let plain = match status {
        Status::Granted => wire::Status::Granted,
        Status::TryFailed => wire::Status::TryFailed,
        Status::Deadlock => wire::Status::Deadlock,
        Status::Cancelled => wire::Status::Cancelled,
        Status::Unlocked => wire::Status::Unlocked,
        Status::NothingToCancel => wire::Status::NothingToCancel,
        Status::CancelDone => wire::Status::CancelDone,
        Status::Adopted => wire::Status::Adopted,
        Status::Refused(why) => return (wire::Status::Refused, refusal(why)),
    };
    (plain, wire::Refusal::Unspecified)
}

const fn refusal(refusal: Refusal) -> wire::Refusal {
    match refusal {
        Refusal::NameLength => wire::Refusal::NameLength,
        Refusal::Flags => wire::Refusal::Flags,
        Refusal::LockIdInUse => wire::Refusal::LockIdInUse,
        Refusal::NoSuchLock => wire::Refusal::NoSuchLock,
        Refusal::NoSuchLockspace => wire::Refusal::NoSuchLockspace,
        Refusal::Busy => wire::Refusal::Busy,
        Refusal::LocksPerSession => wire::Refusal::LocksPerSession,
        Refusal::QueueLength => wire::Refusal::QueueLength,
        Refusal::Resources => wire::Refusal::Resources,
        Refusal::NoSuchSession => wire::Refusal::NoSuchSession,
        Refusal::ValueLength => wire::Refusal::ValueLength,
        Refusal::NoSuchOrphan => wire::Refusal::NoSuchOrphan,
        Refusal::OrphanMode => wire::Refusal::OrphanMode,
        Refusal::AlreadyCancelled => wire::Refusal::AlreadyCancelled,
    }
}

pub(crate) const fn lockspace_options(options: LockspaceOptions) -> wire::LockspaceOptions {
    wire::LockspaceOptions {
        value_length: options.value_length.bytes() as u32,
        breaks_deadlocks: options.breaks_deadlocks,
    }
}

pub(crate) const fn role(role: Role) -> wire::Role {
    match role {
        Role::Operation => wire::Role::Operation,
        Role::Pin => wire::Role::Pin,
        Role::Fault => wire::Role::Fault,
    }
}

pub(crate) const fn queue(queue: Queue) -> wire::LockQueue {
    match queue {
        Queue::Granted => wire::LockQueue::Granted,
        Queue::Converting => wire::LockQueue::Converting,
        Queue::Waiting => wire::LockQueue::Waiting,
    }
}

pub(crate) const fn reason(reason: Reason) -> wire::Reason {
    match reason {
        Reason::Holds => wire::Reason::Holds,
        Reason::Queued => wire::Reason::Queued,
    }
}
