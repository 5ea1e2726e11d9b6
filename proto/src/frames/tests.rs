//! Tests that our fast protobuf codec for frames (batches of messages between a client and a lock server) agrees with
//! the fallback codec, which uses prost, also on damaged bytes.

use dlm_core::link::{Event, FromServer, ToServer};
use proptest::prelude::*;

use super::*;
use crate::strategies;

/// Decodes with prost and [`convert`].
fn fallback_to_server(bytes: &[u8]) -> Result<ToServerFrame, FrameError> {
    let message = wire::ToServerFrame::decode(bytes)?;
    Ok(convert::to_server_frame(message)?)
}

fn fallback_from_server(bytes: &[u8]) -> Result<FromServerFrame, FrameError> {
    let message = wire::FromServerFrame::decode(bytes)?;
    Ok(convert::from_server_frame(message)?)
}

fn written(frame: impl Frame) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.write(&mut bytes);
    bytes
}

fn damaged(bytes: Vec<u8>, damage: &[(usize, u8)], keep: prop::sample::Index) -> Vec<u8> {
    let mut bytes = strategies::damaged(bytes, damage);
    bytes.truncate(keep.index(2 * bytes.len() + 1));
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn both_codecs_agree_on_a_sessions_frames(
        frame in strategies::link::to_server_frame(),
        operations in strategies::link::operations(),
        damage in prop::collection::vec((any::<usize>(), any::<u8>()), 0..4),
        keep in any::<prop::sample::Index>(),
    ) {
        let operations = ToServerFrame { messages: operations, ..ToServerFrame::default() };
        for frame in [frame, operations] {
            let bytes = render::to_server_frame(frame.clone()).encode_to_vec();
            prop_assert_eq!(written(frame.clone()), &bytes[..]);
            prop_assert_eq!(ToServerFrame::read(&bytes), fallback_to_server(&bytes));
            let bytes = damaged(bytes, &damage, keep);
            prop_assert_eq!(ToServerFrame::read(&bytes), fallback_to_server(&bytes));
        }
    }

    #[test]
    fn both_codecs_agree_on_a_servers_frames(
        frame in strategies::link::from_server_frame(),
        damage in prop::collection::vec((any::<usize>(), any::<u8>()), 0..4),
        keep in any::<prop::sample::Index>(),
    ) {
        let is_event = |message: &FromServer| matches!(message, FromServer::Event { .. });
        let events = frame.messages.iter().filter(|message| is_event(message));
        let events = FromServerFrame { messages: events.cloned().collect(), ..FromServerFrame::default() };
        for frame in [frame, events] {
            let bytes = render::from_server_frame(frame.clone()).encode_to_vec();
            prop_assert_eq!(written(frame.clone()), &bytes[..]);
            prop_assert_eq!(FromServerFrame::read(&bytes), fallback_from_server(&bytes));
            let bytes = damaged(bytes, &damage, keep);
            prop_assert_eq!(FromServerFrame::read(&bytes), fallback_from_server(&bytes));
        }
    }

    /// If lock traffic fell back to the slow codec, no other test would notice.
    #[test]
    fn lock_traffic_takes_the_fast_path(
        mut messages in strategies::link::operations(),
        sequence in any::<u64>(),
        event in strategies::link::event(),
    ) {
        messages.push(ToServer::Acknowledge { sequence });
        let frame = ToServerFrame { messages, ..ToServerFrame::default() };
        let mut bytes = Vec::new();
        prop_assert!(to_server::write(&frame, &mut bytes));
        prop_assert_eq!(to_server::read(&bytes), Some(frame));
        if matches!(event, Event::Done(_) | Event::Queued { .. } | Event::Blocking { .. }) {
            let message = FromServer::Event { sequence, slot: None, event };
            let frame = FromServerFrame { messages: vec![message], ..FromServerFrame::default() };
            let mut bytes = Vec::new();
            prop_assert!(from_server::write(&frame, &mut bytes));
            prop_assert_eq!(from_server::read(&bytes), Some(frame));
        }
    }
}
