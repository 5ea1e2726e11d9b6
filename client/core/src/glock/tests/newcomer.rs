//! A new lock that others are always ahead of.

use super::*;
use crate::limits::NEWCOMER_WAITS_US_MAX;

const JOIN: Output = Output::Dlm(Message::Request {
    mode: Mode::Nl,
    flags: RequestFlags::EXPEDITE,
    owner: Owner(1),
});

#[test]
fn a_long_waiting_request_is_retried_as_a_conversion_from_nl() {
    let mut play = Play::new();
    play.enqueue(1, State::Ex, PLAIN);
    assert_eq!(play.after(NEWCOMER_WAITS_US_MAX - 1).step(Input::Timer), []);
    assert_eq!(play.after(1).step(Input::Timer), [CANCEL]);
    assert_eq!(play.step(Input::Timer), []);
    assert_eq!(play.reply(Status::Cancelled, None), [JOIN]);
    assert_eq!(play.granted(Mode::Nl), [convert(Mode::Ex, QUECVT, 1)]);
    assert_eq!(play.after(NEWCOMER_WAITS_US_MAX).step(Input::Timer), []);
    assert_eq!(play.granted(Mode::Ex), [Output::Instantiate]);
}

#[test]
fn a_grant_that_was_faster_counts() {
    let mut play = Play::new();
    play.enqueue(1, State::Ex, PLAIN);
    assert_eq!(
        play.after(NEWCOMER_WAITS_US_MAX).step(Input::Timer),
        [CANCEL]
    );
    assert_eq!(play.granted(Mode::Ex), [Output::Instantiate]);
}

#[test]
fn who_has_gone_meanwhile_needs_none() {
    let mut play = Play::new();
    play.enqueue(1, State::Ex, PLAIN);
    play.after(NEWCOMER_WAITS_US_MAX).step(Input::Timer);
    assert_eq!(play.release(1), []);
    assert_eq!(play.reply(Status::Cancelled, None), []);
    assert!(play.glock.is_free());
    assert_eq!(
        play.enqueue(2, State::Ex, PLAIN),
        [request(Mode::Ex, NONE, 2)]
    );
}

/// It asks for itself: what a try may wait for is bounded.
#[test]
fn a_try_does_not_join() {
    let mut play = Play::new();
    play.enqueue(1, State::Ex, PLAIN);
    play.after(NEWCOMER_WAITS_US_MAX).step(Input::Timer);
    play.release(1);
    play.enqueue(2, State::Ex, HolderFlags::TRY);
    let tries = request(Mode::Ex, RequestFlags::NOQUEUE, 2);
    assert_eq!(play.reply(Status::Cancelled, None), [tries]);
    assert_eq!(
        play.reply(Status::TryFailed, None),
        [failed(2, Failure::TryFailed)]
    );
}
