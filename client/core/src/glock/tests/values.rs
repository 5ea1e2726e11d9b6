//! Tests of when a glock reads, stores and drops its value, the lock manager's value block (LVB). `Play` drives one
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

impl Play {
    fn with_value() -> Self {
        let mut play = Self::new();
        play.glock = Glock::new(GlockName::inode(1), HoldTime::NONE);
        play
    }

    /// Delivers a grant of `mode` that has read `value`.
    fn reads(&mut self, mode: Mode, value: Option<GlockValue>) -> Vec<Output> {
        self.step(Input::Reply {
            status: Status::Granted,
            mode: Some(mode),
            token: Token(5),
            value,
        })
    }

    /// Returns a new glock with one holder, whose grant has read `read`.
    fn holds(state: State, read: Option<GlockValue>) -> Self {
        let mut play = Self::with_value();
        let asked = play.enqueue(1, state, PLAIN);
        assert_eq!(asked, [request(state.mode(), VALBLK, 1)]);
        play.reads(state.mode(), read);
        play.instantiated();
        play
    }
}

#[test]
fn a_value_that_was_set_is_stored_on_leaving_ex() {
    let mut play = Play::holds(State::Ex, None);
    assert_eq!(play.glock.value(), GlockValue::UNSET);
    assert!(play.glock.set_value([7; VALUE_BYTES]));
    assert_eq!(play.glock.value(), value(7));
    play.release(1);
    play.callback(Mode::Pr);
    assert_eq!(play.hook_done(), [convert(Mode::Pr, VALBLK, 0)]);
    assert_eq!(play.glock.unstored_value(), Some(&[7; VALUE_BYTES]));
    play.granted(Mode::Pr);
    assert_eq!(play.glock.unstored_value(), None, "the value is stored");
    assert_eq!(play.enqueue(2, State::Sh, PLAIN), [granted(2)]);
    assert_eq!(play.glock.value(), value(7), "PR excludes other writers");
    assert!(!play.glock.set_value([8; VALUE_BYTES]), "not from SH");
    play.release(2);
    play.callback(Mode::Ex);
    assert_eq!(play.hook_done(), [convert(Mode::Nl, NONE, 0)]);
    play.granted(Mode::Nl);
    assert_eq!(
        play.glock.value(),
        GlockValue::NONE,
        "other nodes may set the value"
    );
    assert_eq!(
        play.enqueue(3, State::Sh, PLAIN),
        [convert(Mode::Pr, QUECVT | VALBLK, 3)]
    );
    play.reads(Mode::Pr, Some(value(9)));
    assert_eq!(play.glock.value(), value(9));
}

#[test]
fn a_value_that_was_only_read_is_not_stored() {
    let lost = GlockValue {
        valid: false,
        ..value(3)
    };
    let mut play = Play::holds(State::Ex, Some(lost));
    assert_eq!(play.glock.value(), lost, "the value is marked invalid");
    play.release(1);
    play.callback(Mode::Ex);
    play.hook_done();
    // No `VALBLK`, so the value stays invalid for the next holder.
    assert_eq!(play.hook_done(), [convert(Mode::Nl, NONE, 0)]);
}

#[test]
fn an_unlock_stores_the_value() {
    let mut play = Play::holds(State::Ex, None);
    assert!(play.glock.set_value([7; VALUE_BYTES]));
    play.release(1);
    play.step(Input::Free);
    play.hook_done();
    assert_eq!(play.hook_done(), [UNLOCK]);
    assert_eq!(play.glock.unstored_value(), Some(&[7; VALUE_BYTES]));
    play.reply(Status::Unlocked, None);
    assert_eq!(play.glock.unstored_value(), None);
    assert!(play.glock.is_free());
}

#[test]
fn a_change_between_sh_and_df_keeps_or_reads_the_value() {
    let mut play = Play::holds(State::Sh, Some(value(1)));
    play.release(1);
    play.enqueue(2, State::Df, PLAIN);
    assert_eq!(play.hook_done(), [convert(Mode::Cw, QUECVT, 2)]);
    play.granted(Mode::Cw);
    assert_eq!(play.glock.value(), value(1));
    play.release(2);
    let asked = play.enqueue(3, State::Sh, PLAIN);
    assert_eq!(asked, [convert(Mode::Pr, QUECVT | VALBLK, 3)]);
    play.reads(Mode::Pr, Some(value(1)));
    assert_eq!(play.glock.value(), value(1));
}

#[test]
fn other_glock_types_have_no_value_block() {
    let mut play = Play::cached(State::Ex);
    play.enqueue(1, State::Ex, PLAIN);
    assert!(!play.glock.set_value([7; VALUE_BYTES]));
    assert_eq!(play.glock.value(), GlockValue::NONE);
    assert_eq!(play.glock.unstored_value(), None);
}

#[test]
fn a_lost_session_invalidates_the_value() {
    let mut play = Play::holds(State::Ex, Some(value(1)));
    play.step(Input::SessionLost);
    assert_eq!(play.glock.value(), GlockValue::NONE);
    assert!(!play.glock.set_value([7; VALUE_BYTES]));
}
