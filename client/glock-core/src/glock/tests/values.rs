//! Tests of when a glock reads, stores and drops its value, the lock manager's value block (LVB). `TestNode` drives one
//! glock, and each of its steps returns the glock's outputs.

use super::*;
use crate::{GlockValue, VALUE_BYTES};

const VALBLK: RequestFlags = RequestFlags::VALBLK;

const fn value(byte: u8) -> GlockValue {
    GlockValue {
        bytes: [byte; VALUE_BYTES],
        valid: true,
    }
}

impl TestNode {
    fn with_value() -> Self {
        let mut node = Self::new();
        node.glock = Glock::new(GlockName::inode(1), HoldTime::NONE);
        node
    }

    /// Delivers a grant of `mode` that has read `value`.
    fn granted_with(&mut self, mode: Mode, value: Option<GlockValue>) -> Vec<Output> {
        self.step(Input::Reply {
            status: Status::Granted,
            mode: Some(mode),
            token: Token(5),
            value,
        })
    }

    /// Returns a new glock with one holder, whose grant has read `read`.
    fn holding(state: State, read: Option<GlockValue>) -> Self {
        let mut node = Self::with_value();
        let outputs = node.enqueue(1, state, PLAIN);
        assert_eq!(outputs, [request(state.mode(), VALBLK, 1)]);
        node.granted_with(state.mode(), read);
        node.instantiated();
        node
    }
}

#[test]
fn a_value_that_was_set_is_stored_on_leaving_ex() {
    let mut node = TestNode::holding(State::Ex, None);
    assert_eq!(node.glock.value(), GlockValue::UNSET);
    assert!(node.glock.set_value([7; VALUE_BYTES]));
    assert_eq!(node.glock.value(), value(7));
    node.release(1);
    node.callback(Mode::Pr);
    assert_eq!(node.hook_done(), [convert(Mode::Pr, VALBLK, 0)]);
    assert_eq!(node.glock.unstored_value(), Some(&[7; VALUE_BYTES]));
    node.granted(Mode::Pr);
    assert_eq!(node.glock.unstored_value(), None, "the value is stored");
    assert_eq!(node.enqueue(2, State::Sh, PLAIN), [granted(2)]);
    assert_eq!(node.glock.value(), value(7), "PR excludes other writers");
    assert!(!node.glock.set_value([8; VALUE_BYTES]), "not from SH");
    node.release(2);
    node.callback(Mode::Ex);
    assert_eq!(node.hook_done(), [convert(Mode::Nl, NONE, 0)]);
    node.granted(Mode::Nl);
    assert_eq!(
        node.glock.value(),
        GlockValue::NONE,
        "other nodes may set the value"
    );
    assert_eq!(
        node.enqueue(3, State::Sh, PLAIN),
        [convert(Mode::Pr, QUECVT | VALBLK, 3)]
    );
    node.granted_with(Mode::Pr, Some(value(9)));
    assert_eq!(node.glock.value(), value(9));
}

#[test]
fn a_value_that_was_only_read_is_not_stored() {
    let invalid = GlockValue {
        valid: false,
        ..value(3)
    };
    let mut node = TestNode::holding(State::Ex, Some(invalid));
    assert_eq!(node.glock.value(), invalid, "the value is marked invalid");
    node.release(1);
    node.callback(Mode::Ex);
    node.hook_done();
    // No `VALBLK`, so the value stays invalid for the next holder.
    assert_eq!(node.hook_done(), [convert(Mode::Nl, NONE, 0)]);
}

#[test]
fn an_unlock_stores_the_value() {
    let mut node = TestNode::holding(State::Ex, None);
    assert!(node.glock.set_value([7; VALUE_BYTES]));
    node.release(1);
    node.step(Input::Free);
    node.hook_done();
    assert_eq!(node.hook_done(), [UNLOCK]);
    assert_eq!(node.glock.unstored_value(), Some(&[7; VALUE_BYTES]));
    node.reply(Status::Unlocked, None);
    assert_eq!(node.glock.unstored_value(), None);
    assert!(node.glock.is_free());
}

#[test]
fn a_change_between_sh_and_df_keeps_or_reads_the_value() {
    let mut node = TestNode::holding(State::Sh, Some(value(1)));
    node.release(1);
    node.enqueue(2, State::Df, PLAIN);
    assert_eq!(node.hook_done(), [convert(Mode::Cw, QUECVT, 2)]);
    node.granted(Mode::Cw);
    assert_eq!(node.glock.value(), value(1));
    node.release(2);
    let outputs = node.enqueue(3, State::Sh, PLAIN);
    assert_eq!(outputs, [convert(Mode::Pr, QUECVT | VALBLK, 3)]);
    node.granted_with(Mode::Pr, Some(value(1)));
    assert_eq!(node.glock.value(), value(1));
}

#[test]
fn other_glock_types_have_no_value_block() {
    let mut node = TestNode::cached(State::Ex);
    node.enqueue(1, State::Ex, PLAIN);
    assert!(!node.glock.set_value([7; VALUE_BYTES]));
    assert_eq!(node.glock.value(), GlockValue::NONE);
    assert_eq!(node.glock.unstored_value(), None);
}

#[test]
fn a_lost_session_invalidates_the_value() {
    let mut node = TestNode::holding(State::Ex, Some(value(1)));
    node.step(Input::SessionLost);
    assert_eq!(node.glock.value(), GlockValue::NONE);
    assert!(!node.glock.set_value([7; VALUE_BYTES]));
}
