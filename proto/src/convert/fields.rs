//! Decodes the protobuf fields and enumerations that several messages of the lock protocol share. One is the *slot
//! map*, which names the master server for each of the 256 slots that resources hash into.

use dlm_core::cluster::{ClusterOptions, Name, Text};
use dlm_core::deadlock::{Queue, Reason, Role};
use dlm_core::link::{MasterPlace, PlaceOrigin, SlotMap, SlotPlace};
use dlm_core::slot::SLOTS;
use dlm_core::{
    Epoch, Incarnation, LockspaceOptions, LogIndex, Mode, Refusal, ResourceName, ServerId, SlotId,
    Status, ValueBlock, ValueLength,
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
#[must_use]
pub const fn unknown(what: &'static str, value: i32) -> WireError {
    WireError::Enumeration { what, value }
}

/// Returns a message field that the sender must set.
///
/// # Errors
/// If it is not set.
pub fn required<T>(what: &'static str, field: Option<T>) -> Result<T, WireError> {
    field.ok_or(WireError::Missing { what })
}

/// Decodes each element of a repeated field.
pub(super) fn repeated<W, T, C: FromIterator<T>>(
    wire: Vec<W>,
    one: impl FnMut(W) -> Result<T, WireError>,
) -> Result<C, WireError> {
    wire.into_iter().map(one).collect()
}

pub(super) fn nonce(bytes: &[u8]) -> Result<u128, WireError> {
    let nonce = <[u8; 16]>::try_from(bytes).map(u128::from_be_bytes);
    nonce.map_err(|_| WireError::NonceLength { bytes: bytes.len() })
}

/// Decodes a 16-byte random identity.
pub(super) fn identity(what: &'static str, bytes: &[u8]) -> Result<u128, WireError> {
    let identity = <[u8; 16]>::try_from(bytes).map(u128::from_be_bytes);
    let bytes = bytes.len();
    identity.map_err(|_| WireError::IdentityLength { what, bytes })
}

/// Decodes a server's id, which must not be 0.
pub(super) const fn server(number: u64) -> Result<ServerId, WireError> {
    if number == 0 {
        let what = "a server's number";
        return Err(WireError::Missing { what });
    }
    Ok(ServerId(number))
}

/// Checks that a version range is not empty.
pub(super) const fn versions(min: u32, max: u32) -> Result<(), WireError> {
    if min > max {
        return Err(WireError::VersionRange { min, max });
    }
    Ok(())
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
    let servers: Vec<MasterPlace> = repeated(wire.servers, server)?;
    let slots = wire.slots.iter().map(|one| slot_place(one, &servers));
    Ok(SlotMap {
        index: LogIndex(wire.index),
        slots: slots.collect::<Result<_, _>>()?,
    })
}

fn slot_place(wire: &wire::MapSlot, servers: &[MasterPlace]) -> Result<SlotPlace, WireError> {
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

/// Decodes a lock mode.
///
/// # Errors
/// [`WireError::Enumeration`], for "unspecified" too.
pub fn mode(value: i32) -> Result<Mode, WireError> {
    mode_or_none(value)?.ok_or(WireError::Enumeration {
        what: "mode",
        value,
    })
}

/// Decodes a lock mode. Returns `None` if it is unspecified.
///
/// # Errors
/// [`WireError::Enumeration`].
pub fn mode_or_none(value: i32) -> Result<Option<Mode>, WireError> {
    Ok(match wire::Mode::try_from(value) {
        Ok(wire::Mode::Unspecified) => None,
        Ok(wire::Mode::Nl) => Some(Mode::Nl),
        Ok(wire::Mode::Cr) => Some(Mode::Cr),
        Ok(wire::Mode::Cw) => Some(Mode::Cw),
        Ok(wire::Mode::Pr) => Some(Mode::Pr),
        Ok(wire::Mode::Pw) => Some(Mode::Pw),
        Ok(wire::Mode::Ex) => Some(Mode::Ex),
        Err(_) => return Err(unknown("mode", value)),
    })
}

/// Decodes an operation's status, with the reason if it was refused.
///
/// # Errors
/// [`WireError::Enumeration`].
pub fn status(status: i32, refusal_value: i32) -> Result<Status, WireError> {
    Ok(match wire::Status::try_from(status) {
        Ok(wire::Status::Granted) => Status::Granted,
        Ok(wire::Status::TryFailed) => Status::TryFailed,
        Ok(wire::Status::Deadlock) => Status::Deadlock,
        Ok(wire::Status::Cancelled) => Status::Cancelled,
        Ok(wire::Status::Unlocked) => Status::Unlocked,
        Ok(wire::Status::NothingToCancel) => Status::NothingToCancel,
        Ok(wire::Status::CancelDone) => Status::CancelDone,
        Ok(wire::Status::Adopted) => Status::Adopted,
        Ok(wire::Status::Refused) => Status::Refused(refusal(refusal_value)?),
        Ok(wire::Status::Unspecified) | Err(_) => return Err(unknown("status", status)),
    })
}

fn refusal(value: i32) -> Result<Refusal, WireError> {
    Ok(match wire::Refusal::try_from(value) {
        Ok(wire::Refusal::NameLength) => Refusal::NameLength,
        Ok(wire::Refusal::Flags) => Refusal::Flags,
        Ok(wire::Refusal::LockIdInUse) => Refusal::LockIdInUse,
        Ok(wire::Refusal::NoSuchLock) => Refusal::NoSuchLock,
        Ok(wire::Refusal::NoSuchLockspace) => Refusal::NoSuchLockspace,
        Ok(wire::Refusal::Busy) => Refusal::Busy,
        Ok(wire::Refusal::LocksPerSession) => Refusal::LocksPerSession,
        Ok(wire::Refusal::QueueLength) => Refusal::QueueLength,
        Ok(wire::Refusal::Resources) => Refusal::Resources,
        Ok(wire::Refusal::NoSuchSession) => Refusal::NoSuchSession,
        Ok(wire::Refusal::ValueLength) => Refusal::ValueLength,
        Ok(wire::Refusal::NoSuchOrphan) => Refusal::NoSuchOrphan,
        Ok(wire::Refusal::OrphanMode) => Refusal::OrphanMode,
        Ok(wire::Refusal::AlreadyCancelled) => Refusal::AlreadyCancelled,
        Ok(wire::Refusal::Unspecified) | Err(_) => return Err(unknown("refusal", value)),
    })
}

/// Decodes why a task holds a cached lock: for an operation, for a pinned buffer, or for a page fault.
///
/// # Errors
/// [`WireError::Enumeration`].
pub fn role(value: i32) -> Result<Role, WireError> {
    match wire::Role::try_from(value) {
        Ok(wire::Role::Operation) => Ok(Role::Operation),
        Ok(wire::Role::Pin) => Ok(Role::Pin),
        Ok(wire::Role::Fault) => Ok(Role::Fault),
        Ok(wire::Role::Unspecified) | Err(_) => Err(unknown("role", value)),
    }
}

/// Decodes the queue that a lock is in.
///
/// # Errors
/// [`WireError::Enumeration`].
pub fn queue(value: i32) -> Result<Queue, WireError> {
    match wire::LockQueue::try_from(value) {
        Ok(wire::LockQueue::Granted) => Ok(Queue::Granted),
        Ok(wire::LockQueue::Converting) => Ok(Queue::Converting),
        Ok(wire::LockQueue::Waiting) => Ok(Queue::Waiting),
        Ok(wire::LockQueue::Unspecified) | Err(_) => Err(unknown("queue", value)),
    }
}

/// Decodes the reason why one task waits for another.
///
/// # Errors
/// [`WireError::Enumeration`].
pub fn reason(value: i32) -> Result<Reason, WireError> {
    match wire::Reason::try_from(value) {
        Ok(wire::Reason::Holds) => Ok(Reason::Holds),
        Ok(wire::Reason::Queued) => Ok(Reason::Queued),
        Ok(wire::Reason::Unspecified) | Err(_) => Err(unknown("reason", value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::fields;

    /// Covers every number of the enumerations here, and invalid numbers on both sides.
    const VALUES: std::ops::Range<i32> = -1..20;

    #[test]
    fn every_mode_and_no_other_number_is_read() {
        let read: Vec<Mode> = VALUES.filter_map(|value| mode(value).ok()).collect();
        assert_eq!(read, Mode::ALL);
        for each in Mode::ALL {
            assert_eq!(mode(fields::mode(each).into()), Ok(each));
        }
        assert_eq!(mode_or_none(0), Ok(None));
        assert!(mode(0).is_err() && mode_or_none(7).is_err());
    }

    #[test]
    fn every_status_round_trips() {
        let mut read = 0;
        for value in VALUES {
            for refusal_value in VALUES {
                let Ok(parsed) = status(value, refusal_value) else {
                    continue;
                };
                let (wire_status, wire_refusal) = fields::status(parsed);
                let again = status(wire_status.into(), wire_refusal.into());
                assert_eq!(again, Ok(parsed));
                if let Status::Refused(_) = parsed {
                    assert_eq!(i32::from(wire_refusal), refusal_value);
                    read += 1;
                }
            }
        }
        assert_eq!(read, 14, "one for each refusal");
        assert!(status(8, 0).is_err(), "refused without a reason");
        assert!(status(0, 0).is_err() && status(10, 1).is_err());
    }

    #[test]
    fn the_small_enumerations_round_trip() {
        for each in [Role::Operation, Role::Pin, Role::Fault] {
            assert_eq!(role(fields::role(each).into()), Ok(each));
        }
        for each in [Queue::Granted, Queue::Converting, Queue::Waiting] {
            assert_eq!(queue(fields::queue(each).into()), Ok(each));
        }
        for each in [Reason::Holds, Reason::Queued] {
            assert_eq!(reason(fields::reason(each).into()), Ok(each));
        }
        for value in [0, 9] {
            assert!(role(value).is_err() && queue(value).is_err() && reason(value).is_err());
        }
    }
}
