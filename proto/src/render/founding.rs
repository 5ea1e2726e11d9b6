//! Encodes the introductions between servers.

use prost::bytes::Bytes;

use super::fields::nonce;
use crate::founding::{Introduction, Standing};
use crate::wire;

/// Encodes the random number that identifies a server's storage.
#[must_use]
pub fn identity(identity: u128) -> Bytes {
    nonce(identity)
}

#[must_use]
pub fn introduction(of: &Introduction) -> wire::Introduction {
    let you = match of.you {
        None => wire::Standing::Unspecified,
        Some(Standing::Stranger) => wire::Standing::Stranger,
        Some(Standing::OtherStorage) => wire::Standing::OtherStorage,
        Some(Standing::Member) => wire::Standing::Member,
    };
    let founders = of.founders.iter().flatten();
    wire::Introduction {
        server: of.server.0,
        identity: nonce(of.identity),
        cluster: of.cluster.map(nonce),
        you: you.into(),
        founders: founders
            .map(|(server, identity)| wire::Founder {
                server: server.0,
                identity: identity.map(nonce),
            })
            .collect(),
    }
}
