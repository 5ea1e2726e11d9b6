//! Tests of client streams to a lock server whose first frame, the hello, is invalid: each gets the right error, and
//! other sessions are unaffected. A hello has the session's id, its secret (the nonce), and a generation, which must
//! grow with each new stream of the session.

use dlm_core::link::{StreamRefusal, ToServer};
use dlm_core::{Mode, SessionId, Status};
use glockwork_proto::wire;
use tonic::Code;

use crate::raw::{
    Ended, Link, Raw, Received, VERSIONS, channel, first_frame, frame, hello, nonce, serve,
};

/// Opens a stream with the given first frame, and returns how it ended. Asserts that a live session is unaffected.
async fn begins_with(made: impl FnOnce(&Raw) -> wire::ToServerFrame) -> Ended {
    let server = serve().await;
    let mut other = Raw::join(&server, "other").await;
    other.hold(1, "r", Mode::Ex).await;
    let ended = Link::open(&channel(&server).await, made(&other))
        .await
        .ended()
        .await;
    other.unlock(1).await;
    let unlocked = Received::Done(1, Status::Unlocked, None);
    assert_eq!(
        other.received().await,
        unlocked,
        "the old stream still works"
    );
    ended
}

#[tokio::test]
async fn the_first_frame_must_be_a_valid_hello_alone() {
    let empty = begins_with(|_| wire::ToServerFrame::default());
    empty.await.fails_with(Code::InvalidArgument, "no hello");
    let early = begins_with(|_| frame(vec![ToServer::Acknowledge { sequence: 0 }]));
    early.await.fails_with(Code::InvalidArgument, "no hello");
    let with_more = begins_with(|of| wire::ToServerFrame {
        acknowledge: Some(0),
        ..first_frame(of.next_hello())
    });
    with_more
        .await
        .fails_with(Code::InvalidArgument, "hello alone");
    let short = begins_with(|of| {
        let mut first = first_frame(of.next_hello());
        first.hello.as_mut().unwrap().nonce = vec![1; 15].into();
        first
    });
    short.await.fails_with(Code::InvalidArgument, "15 bytes");
}

#[tokio::test]
async fn a_hello_with_an_unknown_session_or_wrong_nonce_is_refused() {
    let unknown = begins_with(|_| first_frame(hello(SessionId(999), nonce())));
    assert_eq!(unknown.await.refusal(), StreamRefusal::SessionUnknown);
    // A correct session id with the wrong nonce gets the same refusal.
    let foreign = begins_with(|of| first_frame(hello(of.session, nonce())));
    assert_eq!(foreign.await.refusal(), StreamRefusal::SessionUnknown);
}

#[tokio::test]
async fn a_hello_with_an_unsupported_version_or_old_generation_is_refused() {
    let speaking = |min, max| {
        begins_with(move |of| {
            let mut hello = of.next_hello();
            (hello.versions.min, hello.versions.max) = (min, max);
            first_frame(hello)
        })
    };
    let newer = VERSIONS.max + 1;
    for (min, max) in [(newer, newer + 8), (2, 1), (0, 0)] {
        let ended = speaking(min, max).await;
        assert_eq!(ended.refusal(), StreamRefusal::Version, "{min} to {max}");
    }
    let same = begins_with(|of| {
        let mut hello = of.next_hello();
        hello.generation = of.generation;
        first_frame(hello)
    });
    assert_eq!(same.await.refusal(), StreamRefusal::OlderGeneration);
}
