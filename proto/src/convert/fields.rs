//! Decodes the fields that several messages share.

use dlm_core::cluster::{ClusterOptions, Name, Text};
use dlm_core::{LockspaceOptions, ResourceName, SlotId, ValueBlock, ValueLength};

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
