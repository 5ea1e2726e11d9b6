//! Binds a session's nonce, its client's secret, to the name in that client's certificate.

use ring::digest::{SHA256, digest};

/// The domain separation prefix for the digest of a nonce and a name.
const NONCE_OF_NAME: &[u8] = b"glockwork session nonce\0";

/// Returns the form of the nonce that the servers store.
pub(super) fn bind(nonce: u128, owner: &str) -> u128 {
    let input = [NONCE_OF_NAME, &nonce.to_be_bytes(), owner.as_bytes()].concat();
    let digest = digest(&SHA256, &input);
    let bytes = digest.as_ref().iter().take(size_of::<u128>());
    bytes.fold(0, |sum, &byte| sum << 8 | u128::from(byte))
}
