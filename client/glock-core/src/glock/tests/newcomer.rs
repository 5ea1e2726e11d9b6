//! Tests that other nodes' conversions cannot starve a glock's request for a new lock.
//!
//! The lock manager grants conversions first. So after `NEWCOMER_WAITS_US_MAX` the glock cancels its request, takes the
//! lock in NL, and converts it. `TestNode` drives one glock, and each of its steps returns the glock's outputs.

use super::*;
use crate::limits::NEWCOMER_WAITS_US_MAX;

/// The request for NL, which the lock manager grants regardless of waiters.
const NL_REQUEST: Output = Output::Dlm(Message::Request {
    mode: Mode::Nl,
    flags: RequestFlags::EXPEDITE,
    owner: Owner(1),
});

#[test]
fn a_long_waiting_request_is_retried_as_a_conversion_from_nl() {
    let mut node = TestNode::new();
    node.enqueue(1, State::Ex, PLAIN);
    assert_eq!(node.after(NEWCOMER_WAITS_US_MAX - 1).timer(), []);
    assert_eq!(node.after(1).timer(), [CANCEL]);
    assert_eq!(node.timer(), []);
    assert_eq!(node.reply(Status::Cancelled, None), [NL_REQUEST]);
    assert_eq!(node.granted(Mode::Nl), [convert(Mode::Ex, QUECVT, 1)]);
    assert_eq!(node.after(NEWCOMER_WAITS_US_MAX).timer(), []);
    assert_eq!(node.granted(Mode::Ex), [Output::Instantiate]);
}

#[test]
fn a_grant_that_overtakes_the_cancel_is_used() {
    let mut node = TestNode::new();
    node.enqueue(1, State::Ex, PLAIN);
    assert_eq!(node.after(NEWCOMER_WAITS_US_MAX).timer(), [CANCEL]);
    assert_eq!(node.granted(Mode::Ex), [Output::Instantiate]);
}

#[test]
fn no_nl_request_is_sent_if_the_waiter_has_left() {
    let mut node = TestNode::new();
    node.enqueue(1, State::Ex, PLAIN);
    node.after(NEWCOMER_WAITS_US_MAX).timer();
    assert_eq!(node.release(1), []);
    assert_eq!(node.reply(Status::Cancelled, None), []);
    assert!(node.glock.is_free());
    assert_eq!(
        node.enqueue(2, State::Ex, PLAIN),
        [request(Mode::Ex, NONE, 2)]
    );
}

/// A trylock sends its own request and skips the NL step, because its waits must be bounded.
#[test]
fn a_try_skips_the_nl_request() {
    let mut node = TestNode::new();
    node.enqueue(1, State::Ex, PLAIN);
    node.after(NEWCOMER_WAITS_US_MAX).timer();
    node.release(1);
    node.enqueue(2, State::Ex, HolderFlags::TRY);
    let tries = request(Mode::Ex, RequestFlags::NOQUEUE, 2);
    assert_eq!(node.reply(Status::Cancelled, None), [tries]);
    assert_eq!(
        node.reply(Status::TryFailed, None),
        [failed(2, Failure::TryFailed)]
    );
}
