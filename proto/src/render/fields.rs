//! Encodes the fields that several messages share.

use dlm_core::ValueBlock;
use dlm_core::cluster::ClusterOptions;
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
