//! A fuzz target that parses bytes as frames of the lock protocol. Nothing may panic, and a parsed frame must survive a
//! round trip. For a session's frames, `Frame::read` must agree with decoding the protobuf message and converting it.

use dlm_core::link::ToServer;
use glockwork_proto::frames::{Frame, FrameError};
use glockwork_proto::link::{FromServerFrame, ToServerFrame};
use glockwork_proto::wire::{self, PeerFrame};
use glockwork_proto::{convert, render};
use prost::Message;

/// Parses the bytes as each kind of frame: session to server, server to session, and server to server.
///
/// # Panics
/// If a round trip changes a frame, or the two parsers disagree.
pub fn run(bytes: &[u8]) {
    from_session(bytes);
    from_server(bytes);
    if let Ok(frame) = PeerFrame::decode(bytes) {
        from_peer(frame);
    }
}

fn from_session(bytes: &[u8]) {
    let plainly = || -> Result<ToServerFrame, FrameError> {
        let message = wire::ToServerFrame::decode(bytes)?;
        Ok(convert::to_server_frame(message)?)
    };
    let read = ToServerFrame::read(bytes);
    assert_eq!(read, plainly());
    let Ok(mut parsed) = read else {
        return;
    };
    // A client never sends `Unreadable`, so it is left out of the round trip.
    let unreadable = |message: &ToServer| matches!(message, ToServer::Unreadable { .. });
    parsed.messages.retain(|message| !unreadable(message));
    assert_eq!(again(&parsed), parsed);
}

fn from_server(bytes: &[u8]) {
    let plainly = || -> Result<FromServerFrame, FrameError> {
        let message = wire::FromServerFrame::decode(bytes)?;
        Ok(convert::from_server_frame(message)?)
    };
    let read = FromServerFrame::read(bytes);
    assert_eq!(read, plainly());
    if let Ok(parsed) = read {
        assert_eq!(again(&parsed), parsed);
    }
}

fn again<F: Frame + Clone>(frame: &F) -> F {
    let mut bytes = Vec::new();
    frame.clone().write(&mut bytes);
    F::read(&bytes).expect("a written frame parses")
}

fn from_peer(frame: PeerFrame) {
    if let Ok(parsed) = convert::peer_frame(frame) {
        let bytes = render::peer_frame(parsed.clone()).encode_to_vec();
        let rendered = PeerFrame::decode(&bytes[..]).expect("a written frame parses");
        let again = convert::peer_frame(rendered).expect("a frame");
        assert_eq!(again, parsed);
    }
}
