//! Tests the protobuf encoding of the lock servers' cluster service (calls and replies), Raft commands and snapshots:
//! round trips, and invalid messages. A *nonce* is a session's secret, and a *slot* is a shard of the lock table.

use dlm_core::cluster::{
    ClusterOptions, ClusterState, Death, Fenced, NAME_BYTES_MAX, Name, Reason, Role, Text,
};
use dlm_core::ids::GENERATION_BITS;
use dlm_core::link::{MasterPlace, PlaceOrigin, SlotPlace};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use prost::bytes::Bytes;

use super::*;
use crate::strategies::peer::cluster_options;
use crate::{convert, render, strategies};

fn label<const BYTES_MAX: usize>() -> impl Strategy<Value = Text<BYTES_MAX>> {
    any::<String>().prop_map(|text| Text::lossy(&text))
}

fn versions() -> impl Strategy<Value = Versions> {
    (0_u32..3, 0_u32..3).prop_map(|(min, max)| Versions { min, max })
}

fn server_command() -> impl Strategy<Value = Command> {
    let server = || (1_u64..4).prop_map(ServerId);
    let role = select(vec![Role::Learner, Role::Voter, Role::Leaving]);
    prop_oneof![
        (server(), label(), role).prop_map(|(server, peer_endpoint, role)| {
            Command::ServerAdded {
                server,
                peer_endpoint,
                role,
            }
        }),
        server().prop_map(|server| Command::ServerRemoved { server }),
        (server(), any::<u128>(), label(), label(), versions()).prop_map(
            |(server, nonce, endpoint, peer_endpoint, versions)| {
                let started = ServerStarted {
                    server,
                    nonce,
                    endpoint,
                    peer_endpoint,
                    versions,
                };
                Command::ServerStarted(started)
            }
        ),
        (0_u64..30).prop_map(|number| Command::ServerLost {
            incarnation: Incarnation(number)
        }),
    ]
}

fn session_command() -> impl Strategy<Value = Command> {
    let session = || (0_u64..6).prop_map(SessionId);
    // A lockspace's id is a reusable number (here 0 to 3) and a generation (here the first).
    let lockspace = || (0_u32..4).prop_map(|base| LockspaceId(base << GENERATION_BITS | 1));
    let why = select(vec![
        Death::LeaseRanOut,
        Death::Evicted,
        Death::NotReasserted,
        Death::NotAnswering,
        Death::Contradicted,
        Death::ReplayFailed,
        Death::Attested,
        Death::Forced,
    ]);
    let by = [
        Fenced::Command,
        Fenced::Lease,
        Fenced::Operator,
        Fenced::Attested,
    ];
    let outcome = prop_oneof![
        select(by.to_vec()).prop_map(FenceOutcome::Done),
        label().prop_map(|reason: Reason| FenceOutcome::Failed(reason)),
    ];
    let attest = (session(), any::<u128>()).prop_map(|(session, nonce)| Attest { session, nonce });
    let replay = || {
        (session(), lockspace(), session()).prop_map(|(dead, lockspace, by)| NamedReplay {
            dead,
            lockspace,
            by,
        })
    };
    prop_oneof![
        4 => (any::<u128>(), label(), versions(), option::of(attest)).prop_map(
            |(nonce, name, versions, attests)| {
                Command::Join(Join { nonce, name, versions, attests })
            }
        ),
        1 => session().prop_map(|session| Command::Goodbye { session }),
        1 => (session(), why).prop_map(|(session, why)| Command::Expire { session, why }),
        2 => (session(), outcome)
            .prop_map(|(session, outcome)| Command::FenceResult { session, outcome }),
        1 => replay().prop_map(Command::Replayed),
        1 => replay().prop_map(Command::ReplayerFailed),
        4 => (session(), label(), option::of(cluster_options())).prop_map(|(session, name, options)| {
            Command::OpenLockspace { session, name, options }
        }),
        1 => (session(), lockspace())
            .prop_map(|(session, lockspace)| Command::LeaveLockspace { session, lockspace }),
    ]
}

fn slot_command() -> impl Strategy<Value = Command> {
    let slot = || any::<u8>().prop_map(|number| SlotId::new(number.into()).unwrap());
    let epoch = || (0_u32..4).prop_map(Epoch);
    let to = || (1_u64..4).prop_map(ServerId);
    prop_oneof![
        (slot(), epoch(), to()).prop_map(|(slot, epoch, to)| Command::MoveSlot { slot, epoch, to }),
        (0_u64..30, vec((slot(), epoch()), 0..20)).prop_map(|(by, slots)| {
            Command::Serving {
                by: Incarnation(by),
                slots,
            }
        }),
        (slot(), epoch(), option::of(to())).prop_map(|(slot, epoch, to)| Command::RecoverSlot {
            slot,
            epoch,
            to
        }),
        (slot(), epoch()).prop_map(|(slot, epoch)| Command::SlotEpochExhausted { slot, epoch }),
        Just(Command::ForceNewEpochs),
        any::<(String, bool)>().prop_map(|(machine, is_distrusted)| Command::SetDistrusted {
            machine,
            is_distrusted
        }),
    ]
}

fn any_command() -> impl Strategy<Value = Command> {
    prop_oneof![2 => server_command(), 4 => session_command(), 2 => slot_command()]
}

fn state(commands: Vec<Command>) -> ClusterState {
    let mut state = ClusterState::new();
    for (at, command) in (1..).zip(commands) {
        state.apply(LogIndex(at), command, &mut Vec::new());
    }
    state
}

proptest! {
    #[test]
    fn a_command_round_trips(one in any_command()) {
        prop_assert_eq!(command(&render::command(&one)), Ok(one));
    }

    #[test]
    fn a_state_round_trips(commands in vec(any_command(), 0..60)) {
        let state = state(commands);
        prop_assert_eq!(convert::snapshot(&render::snapshot(&state)), Ok(state));
    }

    #[test]
    fn arbitrary_bytes_do_not_panic_the_decoders(bytes in vec(any::<u8>(), 0..300)) {
        _ = command(&bytes);
        _ = convert::snapshot(&bytes);
    }

    /// Corrupted bytes decode to an error, or to a command that survives a round trip.
    #[test]
    fn a_corrupted_command_fails_to_decode_or_round_trips(
        one in any_command(),
        damage in vec((any::<usize>(), any::<u8>()), 1..6),
    ) {
        let bytes = render::command(&one);
        let bytes = strategies::damaged(bytes, &damage);
        if let Ok(other) = command(&bytes) {
            prop_assert_eq!(command(&render::command(&other)), Ok(other));
        }
    }

    #[test]
    fn a_call_round_trips(asked in strategies::peer::call()) {
        let wire = wire::CallAsked { kind: Some(render::call(asked.clone())) };
        let bytes = wire.encode_to_vec();
        prop_assert_eq!(call(wire::CallAsked::decode(&bytes[..]).unwrap()), Ok(asked));
    }

    #[test]
    fn an_answer_round_trips(answer in strategies::peer::call_answer()) {
        let bytes = render::call_answer(answer.clone()).encode_to_vec();
        let decoded = wire::CallAnswered::decode(&bytes[..]).unwrap();
        prop_assert_eq!(call_answer(decoded), Ok(answer));
    }
}

#[test]
fn every_refusal_and_the_leader_round_trip() {
    let mut read = 0;
    for why in -1..40 {
        let wire = wire::ClusterRefusal {
            why,
            ..Default::default()
        };
        let head = wire::ReplyHead {
            leader: None,
            refusal: Some(wire),
        };
        let Ok(answer) = plain_reply(wire::PlainReply { head: Some(head) }) else {
            continue;
        };
        let wire = render::plain_reply(answer.clone());
        let number = wire
            .head
            .clone()
            .and_then(|head| head.refusal)
            .map(|one| one.why);
        assert_eq!(number, Some(why));
        assert_eq!(plain_reply(wire), Ok(answer));
        read += 1;
    }
    assert_eq!(read, 25, "one for each refusal");
    let versions = CommandRefusal::Versions { min: 2, max: 5 };
    let now = Epoch(9);
    let answers = [
        CallOutcome::Done(Alive {
            map_index: LogIndex(7),
            replays: vec![ReplayOrder {
                dead: SessionId(3),
                name: Name::lossy("node2"),
                lockspace: LockspaceId(5),
            }],
        }),
        CallOutcome::Leader(None),
        CallOutcome::Leader(Some(Endpoint::lossy("10.0.0.1:7170"))),
        CallOutcome::Refused(versions),
        CallOutcome::Refused(CommandRefusal::Epoch { now }),
        CallOutcome::Refused(CommandRefusal::Options(ClusterOptions::default())),
    ];
    for answer in answers {
        let wire = render::keepalive_reply(answer.clone());
        assert_eq!(keepalive_reply(wire), Ok(answer));
    }
}

#[test]
fn a_slot_map_round_trips_and_must_list_all_slots_in_order() {
    let master = MasterPlace {
        server: ServerId(3),
        incarnation: Incarnation(8),
        endpoint: Endpoint::lossy("10.0.0.3:7170"),
    };
    let place = |slot: SlotId| SlotPlace {
        slot,
        epoch: Epoch(2),
        since: LogIndex(5),
        origin: PlaceOrigin::Planned,
        serving: slot.number() > 9,
        master: (slot.number() > 7).then(|| master.clone()),
    };
    let map = CallOutcome::Done(SlotMap {
        index: LogIndex(12),
        slots: SlotId::all().map(place).collect(),
    });
    let wire = render::map_reply(map.clone());
    assert_eq!(map_reply(wire.clone()), Ok(map));
    let refused = Err(WireError::Missing { what: "all slots" });
    let (mut short, mut mixed) = (wire.clone(), wire);
    short.map.as_mut().expect("a map").slots.pop();
    assert_eq!(map_reply(short), refused);
    mixed.map.as_mut().expect("a map").slots.swap(3, 4);
    assert_eq!(map_reply(mixed), refused);
    assert_eq!(map_reply(wire::MapReply::default()), refused);
}

#[test]
fn a_status_omits_nonces() {
    let name = Text::<NAME_BYTES_MAX>::lossy("node");
    let versions = Versions { min: 1, max: 1 };
    let (server, at) = (ServerId(1), Endpoint::lossy("10.0.0.1:7170"));
    let state = state(vec![
        Command::ServerAdded {
            server,
            peer_endpoint: at.clone(),
            role: Role::Voter,
        },
        Command::ServerStarted(ServerStarted {
            server,
            nonce: 1,
            endpoint: at.clone(),
            peer_endpoint: at,
            versions,
        }),
        Command::Join(Join {
            nonce: 2,
            name,
            versions,
            attests: None,
        }),
    ]);
    let status = render::status(&state, Some(server), server).state.unwrap();
    assert_eq!(status.sessions.len(), 1);
    assert!(
        status
            .sessions
            .iter()
            .all(|session| session.nonce.is_empty())
    );
    let processes = status
        .servers
        .iter()
        .filter_map(|server| server.process.as_ref());
    assert!(processes.clone().count() == 1 && processes.clone().all(|one| one.nonce.is_empty()));
}

fn join_with(change: impl FnOnce(&mut wire::JoinRequest)) -> Result<Call, WireError> {
    let mut request = wire::JoinRequest {
        nonce: Bytes::from_static(&[1; 16]),
        name: "node 1".to_owned(),
        version_min: 1,
        version_max: 1,
        attests: None,
        lease_us: 0,
    };
    change(&mut request);
    call_join(request)
}

#[test]
fn a_join_has_a_nonce_a_name_and_versions() {
    assert!(join_with(|_| {}).is_ok());
    let nonce = join_with(|join| join.nonce = Bytes::from_static(&[1; 15]));
    assert_eq!(nonce, Err(WireError::NonceLength { bytes: 15 }));
    let nonce = join_with(|join| join.attests = Some(wire::Attest::default()));
    assert_eq!(nonce, Err(WireError::NonceLength { bytes: 0 }));
    let versions = join_with(|join| join.version_min = 2);
    assert_eq!(versions, Err(WireError::VersionRange { min: 2, max: 1 }));
    for name in [String::new(), "a\n".to_owned(), "x".repeat(65)] {
        let refused = join_with(|join| join.name = name);
        assert!(
            matches!(refused, Err(WireError::Text { .. })),
            "{refused:?}"
        );
    }
}

#[test]
fn a_lockspace_needs_a_valid_name_and_options() {
    let open = |name: &str, value_length| {
        let locks = wire::LockspaceOptions {
            value_length,
            breaks_deadlocks: false,
        };
        call_open_lockspace(wire::OpenLockspaceRequest {
            session: 1,
            nonce: Bytes::from_static(&[1; 16]),
            name: name.to_owned(),
            options: Some(wire::ClusterOptions {
                locks: Some(locks),
                ..wire::ClusterOptions::default()
            }),
        })
    };
    assert!(open("data", 64).is_ok());
    assert!(matches!(open("", 64), Err(WireError::Text { .. })));
    let options = WireError::LockspaceOptions { bytes: 65 };
    assert_eq!(open("data", 65), Err(options));
}

#[test]
fn every_session_call_needs_a_full_nonce() {
    let short = Bytes::from_static(&[1; 15]);
    let refused = |call: Result<Call, WireError>| {
        assert!(matches!(
            call,
            Err(WireError::NonceLength { bytes: 0 | 15 })
        ));
    };
    for nonce in [Bytes::new(), short] {
        refused(call_keep_alive(wire::KeepAliveRequest {
            session: 1,
            nonce: nonce.clone(),
        }));
        refused(call_goodbye(wire::GoodbyeRequest {
            session: 1,
            nonce: nonce.clone(),
        }));
        refused(call_leave_lockspace(wire::LeaveLockspaceRequest {
            nonce: nonce.clone(),
            ..wire::LeaveLockspaceRequest::default()
        }));
        refused(call_replayed(wire::ReplayedRequest {
            nonce: nonce.clone(),
            ..wire::ReplayedRequest::default()
        }));
        refused(call_open_lockspace(wire::OpenLockspaceRequest {
            nonce,
            name: "data".to_owned(),
            ..wire::OpenLockspaceRequest::default()
        }));
    }
}

#[test]
fn a_server_that_skips_the_field_of_a_distrusted_agent_reads_a_harmless_entry() {
    use prost::Message;

    let command = Command::SetDistrusted {
        machine: "h1".into(),
        is_distrusted: true,
    };
    let mut wire = wire::LogEntry::decode(&render::entry(&command, None)[..]).unwrap();
    wire.set_distrusted = None;
    let session = SessionId(0);
    assert_eq!(
        entry(&wire.encode_to_vec()),
        Ok((Command::Goodbye { session }, None))
    );
}
