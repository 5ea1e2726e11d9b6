//! Tests the decoding of protobuf messages between lock servers: round trips, missing fields and limits.

use proptest::collection::btree_map;
use proptest::option;
use proptest::prelude::*;
use prost::Message;
use prost::bytes::Bytes;
use wire::peer_item::Kind;

use super::*;
use crate::{render, strategies};

prop_compose! {
    fn introductions()(
        server in 1_u64..,
        identity in any::<u128>().prop_map(ServerIdentity),
        cluster in option::of(any::<u128>().prop_map(ClusterId)),
        you in option::of(prop_oneof![
            Just(Standing::Stranger),
            Just(Standing::OtherStorage),
            Just(Standing::Member),
        ]),
        founders in option::of(btree_map((1_u64..).prop_map(ServerId), option::of(any::<u128>().prop_map(ServerIdentity)), 1..8)),
    ) -> Introduction {
        Introduction { server: ServerId(server), identity, cluster, you, founders }
    }
}

proptest! {
    #[test]
    fn an_introduction_round_trips(sent in introductions()) {
        prop_assert_eq!(introduction(render::introduction(&sent)), Ok(sent));
    }

    #[test]
    fn frames_round_trip(frame in strategies::peer::frame()) {
        let bytes = render::peer_frame(frame.clone()).encode_to_vec();
        let decoded = wire::PeerFrame::decode(&bytes[..]).unwrap();
        prop_assert_eq!(peer_frame(decoded), Ok(frame));
    }

    #[test]
    fn a_welcome_round_trips(welcome in strategies::peer::welcome()) {
        let bytes = render::peer_welcome(welcome).encode_to_vec();
        let decoded = wire::PeerWelcome::decode(&bytes[..]).unwrap();
        prop_assert_eq!(peer_welcome(&decoded), Ok(welcome));
    }

    #[test]
    fn no_message_exceeds_its_size_bound(message in strategies::peer::message()) {
        let counted = PeerFrame::bytes_of(&message);
        let frame = render::peer_frame(PeerFrame { hello: None, messages: vec![message] });
        prop_assert!(frame.encoded_len() <= counted, "{} of {counted}", frame.encoded_len());
    }

    /// Any input is either decoded or refused. A decoded frame survives another round trip.
    #[test]
    fn damaged_bytes_do_not_panic_the_decoder(
        frame in strategies::peer::frame(),
        damage in proptest::collection::vec((any::<usize>(), any::<u8>()), 1..6),
        keep in any::<proptest::sample::Index>(),
    ) {
        let bytes = render::peer_frame(frame).encode_to_vec();
        let mut bytes = strategies::damaged(bytes, &damage);
        check_round_trip(&bytes)?;
        bytes.truncate(keep.index(bytes.len() + 1));
        check_round_trip(&bytes)?;
    }
}

fn check_round_trip(bytes: &[u8]) -> Result<(), TestCaseError> {
    let Ok(decoded) = wire::PeerFrame::decode(bytes) else {
        return Ok(());
    };
    let Ok(parsed) = peer_frame(decoded) else {
        return Ok(());
    };
    let again = render::peer_frame(parsed.clone()).encode_to_vec();
    let again = peer_frame(wire::PeerFrame::decode(&again[..]).unwrap());
    prop_assert_eq!(again, Ok(parsed));
    Ok(())
}

fn hello_with(change: impl FnOnce(&mut wire::PeerFrame)) -> Result<PeerFrame, WireError> {
    let mut frame = wire::PeerFrame {
        hello: Some(wire::PeerHello {
            cluster: Bytes::from_static(&[1; 16]),
            server: 3,
            identity: Bytes::from_static(&[2; 16]),
            version_min: 1,
            version_max: 1,
            endpoint: "10.0.0.3:7170".to_owned(),
        }),
        items: Vec::new(),
    };
    change(&mut frame);
    peer_frame(frame)
}

#[test]
fn a_hello_must_be_alone_and_identify_its_server() {
    let hello = |change: fn(&mut wire::PeerHello)| {
        hello_with(|frame| change(frame.hello.as_mut().expect("a hello")))
    };
    let whole = hello_with(|_| {}).unwrap();
    assert_eq!(whole.hello.map(|hello| hello.server), Some(ServerId(3)));
    let item = wire::PeerItem { kind: None };
    let crowded = hello_with(|frame| frame.items.push(item));
    assert_eq!(crowded, Err(WireError::HelloNotAlone));
    let what = "a server's number";
    let missing = Err(WireError::Missing { what });
    assert_eq!(hello(|hello| hello.server = 0), missing);
    let short = |what| Err(WireError::IdentityLength { what, bytes: 0 });
    assert_eq!(
        hello(|hello| hello.cluster.clear()),
        short("a cluster's identity")
    );
    assert_eq!(
        hello(|hello| hello.identity.clear()),
        short("a server's identity")
    );
    let versions = WireError::VersionRange { min: 1, max: 0 };
    assert_eq!(hello(|hello| hello.version_max = 0), Err(versions));
    let nowhere = hello(|hello| hello.endpoint.clear());
    assert!(matches!(nowhere, Err(WireError::Text { .. })));
    let welcome = peer_welcome(&wire::PeerWelcome::default());
    let what = "a cluster's identity";
    assert_eq!(welcome, Err(WireError::IdentityLength { what, bytes: 0 }));
}

fn refusal_of(kind: Option<Kind>) -> WireError {
    let items = vec![wire::PeerItem { kind }];
    let hello = None;
    peer_frame(wire::PeerFrame { hello, items }).unwrap_err()
}

#[test]
fn a_message_with_a_missing_field_is_refused() {
    let missing = |kind| match refusal_of(kind) {
        WireError::Missing { what } => what,
        other => panic!("{other}"),
    };
    let relay = |asked| Some(Kind::Relay(wire::RelayedCall { call: 1, asked }));
    let relayed = |answer| Some(Kind::Relayed(wire::RelayedAnswer { call: 1, answer }));
    let empty = wire::CallAnswered::default();
    assert_eq!(missing(None), "a known kind");
    assert_eq!(missing(relay(None)), "a call");
    assert_eq!(missing(relay(Some(wire::CallAsked::default()))), "a call");
    assert_eq!(missing(relayed(None)), "a reply");
    assert_eq!(missing(relayed(Some(empty))), "a reply");
    let proposed = wire::Proposed::default();
    assert_eq!(missing(Some(Kind::Propose(proposed))), "a proposal");
    let image = |image| missing(Some(Kind::Image(image)));
    let entries = vec![wire::ImageEntry::default()];
    let nothing = wire::SlotImage {
        entries,
        ..wire::SlotImage::default()
    };
    assert_eq!(image(nothing), "an entry of a table");
    let session = wire::HandedSession {
        answered: vec![wire::HandedAnswer::default()],
        ..wire::HandedSession::default()
    };
    let ledger = Some(wire::HandedLedger {
        sessions: vec![session],
    });
    let unanswered = wire::SlotImage {
        ledger,
        ..wire::SlotImage::default()
    };
    assert_eq!(image(unanswered), "an event");
}

#[test]
fn limits_on_messages_entries_slots_and_bits_are_enforced() {
    let items = vec![wire::PeerItem::default(); PEER_MESSAGES_MAX + 1];
    let hello = None;
    let crowded = peer_frame(wire::PeerFrame { hello, items });
    let count = PEER_MESSAGES_MAX + 1;
    assert_eq!(crowded, Err(WireError::PeerMessagesTooMany { count }));

    let image = |entries| {
        refusal_of(Some(Kind::Image(wire::SlotImage {
            entries,
            ..wire::SlotImage::default()
        })))
    };
    let count = IMAGE_ENTRIES_MAX + 1;
    let long = image(vec![wire::ImageEntry::default(); count]);
    assert_eq!(long, WireError::ImageTooLong { count });

    let wanted = wire::ImageWanted {
        slot: 256,
        ..wire::ImageWanted::default()
    };
    let slot = refusal_of(Some(Kind::ImageWanted(wanted)));
    assert_eq!(slot, WireError::Slot { number: 256 });

    let resource = wire::ImageResource {
        token_modes: 0x100,
        ..wire::ImageResource::default()
    };
    let lock = wire::ImageLock {
        queue: wire::LockQueue::Granted.into(),
        told: wire::Mode::Nl.into(),
        ..wire::ImageLock::default()
    };
    let (mut marked, mut flagged) = (lock.clone(), lock);
    (marked.marks, flagged.status_flags) = (0x100, 0x100);
    let entries = [
        ("modes", wire::image_entry::Kind::Resource(resource)),
        ("marks of a lock", wire::image_entry::Kind::Lock(marked)),
        ("status flags", wire::image_entry::Kind::Lock(flagged)),
    ];
    for (what, kind) in entries {
        let bits = 0x100;
        let refused = image(vec![wire::ImageEntry { kind: Some(kind) }]);
        assert_eq!(refused, WireError::Bits { what, bits });
    }
}

#[test]
fn a_start_proposal_needs_a_server_id_and_a_valid_version_range() {
    let started = |server, version_min| {
        let started = wire::ServerStartedCommand {
            server,
            nonce: Bytes::from_static(&[3; 16]),
            endpoint: "10.0.0.3:7170".to_owned(),
            peer_endpoint: "10.0.0.3:7171".to_owned(),
            version_min,
            version_max: 1,
        };
        let kind = Some(wire::proposed::Kind::Started(started));
        refusal_of(Some(Kind::Propose(wire::Proposed { kind })))
    };
    let what = "a server's number";
    assert_eq!(started(0, 1), WireError::Missing { what });
    assert_eq!(started(3, 2), WireError::VersionRange { min: 2, max: 1 });
}

#[test]
fn an_invalid_introduction_is_refused() {
    let good = wire::Introduction {
        server: 1,
        identity: vec![7; 16].into(),
        ..wire::Introduction::default()
    };
    assert!(introduction(good.clone()).is_ok());
    let changes: [fn(&mut wire::Introduction); 5] = [
        |message| message.server = 0,
        |message| message.identity = vec![7; 15].into(),
        |message| message.cluster = Some(vec![7; 17].into()),
        |message| message.you = 9,
        |message| message.founders = vec![wire::Founder::default()],
    ];
    for change in changes {
        let mut bad = good.clone();
        change(&mut bad);
        assert!(introduction(bad.clone()).is_err(), "{bad:?}");
    }
}
