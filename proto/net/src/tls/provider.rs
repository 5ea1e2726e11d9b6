//! Chooses the cryptography of all TLS connections.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Returns *ring*'s algorithms.
#[must_use]
#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange, but aws-lc would add minutes to every build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
