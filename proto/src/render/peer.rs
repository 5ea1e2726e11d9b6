//! Encodes the messages between lock servers, and the introductions with which they found or join a cluster.

use dlm_core::peer::{PeerMessage, Proposal};
use dlm_core::{Incarnation, Tick};
use prost::bytes::Bytes;

use super::call::{call, call_answer};
use super::cluster::{on_slot, serving, started};
use super::cluster_state::death;
use super::fields::nonce;
use super::peer_image::image;
use crate::founding::{Introduction, Standing};
use crate::limits::PEER_MESSAGES_MAX;
use crate::peer::{PeerFrame, PeerHello, PeerWelcome};
use crate::wire;

/// Encodes a frame for another server.
///
/// # Panics
/// If there are more than [`PEER_MESSAGES_MAX`] messages, or any together with the hello. The caller must split them
/// with [`PeerFrame::of_queue`].
#[must_use]
pub fn peer_frame(frame: PeerFrame) -> wire::PeerFrame {
    assert!(frame.messages.len() <= PEER_MESSAGES_MAX);
    assert!(frame.hello.is_none() || frame.messages.is_empty());
    wire::PeerFrame {
        hello: frame.hello.map(hello),
        items: frame.messages.into_iter().map(item).collect(),
    }
}

fn hello(hello: PeerHello) -> wire::PeerHello {
    wire::PeerHello {
        cluster: nonce(hello.cluster),
        server: hello.server.0,
        identity: nonce(hello.identity),
        version_min: hello.versions.min,
        version_max: hello.versions.max,
        endpoint: hello.endpoint.into(),
    }
}

/// Encodes the reply to a hello.
#[must_use]
pub fn peer_welcome(welcome: PeerWelcome) -> wire::PeerWelcome {
    wire::PeerWelcome {
        cluster: nonce(welcome.cluster),
        server: welcome.server.0,
        identity: nonce(welcome.identity),
        version: welcome.version,
    }
}

fn item(message: PeerMessage) -> wire::PeerItem {
    use wire::peer_item::Kind;

    let kind = match message {
        PeerMessage::Raft(bytes) => Kind::Raft(bytes.into()),
        PeerMessage::Renew { incarnation, sent } => Kind::Renew(lease(incarnation, sent)),
        PeerMessage::Renewed {
            incarnation,
            sent,
            applied,
        } => Kind::Renewed(wire::LeaseRenewal {
            applied: applied.0,
            ..lease(incarnation, sent)
        }),
        PeerMessage::Relay { call: id, asked } => Kind::Relay(wire::RelayedCall {
            call: id.0,
            asked: Some(wire::CallAsked {
                kind: Some(call(asked)),
            }),
        }),
        PeerMessage::Relayed { call: id, answer } => Kind::Relayed(wire::RelayedAnswer {
            call: id.0,
            answer: Some(call_answer(answer)),
        }),
        PeerMessage::Propose(one) => Kind::Propose(proposal(one)),
        PeerMessage::ImageWanted { slot, epoch, chunk } => Kind::ImageWanted(wire::ImageWanted {
            slot: slot.number(),
            epoch: epoch.0,
            chunk,
        }),
        PeerMessage::Image {
            slot,
            epoch,
            chunk,
            ledger,
        } => Kind::Image(image((slot, epoch), chunk, ledger)),
    };
    wire::PeerItem { kind: Some(kind) }
}

const fn lease(incarnation: Incarnation, sent: Tick) -> wire::LeaseRenewal {
    wire::LeaseRenewal {
        incarnation: incarnation.0,
        sent_us: sent.0,
        applied: 0,
    }
}

fn proposal(proposal: Proposal) -> wire::Proposed {
    use wire::proposed::Kind;

    let kind = match proposal {
        Proposal::Started(one) => Kind::Started(started(&one)),
        Proposal::Serving { by, slots } => Kind::Serving(serving(by, &slots)),
        Proposal::Evict { session, why } => Kind::Evict(wire::ExpireCommand {
            session: session.0,
            why: death(why).into(),
        }),
        Proposal::EpochExhausted { slot, epoch } => {
            Kind::EpochExhausted(on_slot(slot, epoch, None))
        }
        Proposal::Recover { slot, epoch } => Kind::Recover(on_slot(slot, epoch, None)),
    };
    wire::Proposed { kind: Some(kind) }
}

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
