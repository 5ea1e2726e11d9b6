//! The harness for scripted tests of one glock's state machine, and a test of a glock's whole life. A test acts as both
//! the glock's caller and the lock manager: it feeds inputs to a `TestNode`, and checks the outputs.

mod demotion;
mod failure;
mod grants;
mod loans;
mod newcomer;
mod queued_demotion;
mod quick;
mod trylocks;
mod values;

use alloc::vec::Vec;

use dlm_core::{Mode, Owner, RequestFlags, Status, Tick, Token};

use super::*;
use crate::{GlockType, HolderFlags, invariants};

/// A node with one glock and a simulated clock. It checks the invariants after every step.
struct TestNode {
    glock: Glock,
    now: Tick,
}

/// A glock without a value block; `values.rs` tests glocks that have one.
const NAME: GlockName = GlockName {
    kind: GlockType::Meta,
    number: 1,
};

const PLAIN: HolderFlags = HolderFlags::empty();
const QUECVT: RequestFlags = RequestFlags::QUECVT;
const NONE: RequestFlags = RequestFlags::empty();

impl TestNode {
    fn new() -> Self {
        Self::with_hold(HoldTime::NONE)
    }

    fn with_hold(hold: HoldTime) -> Self {
        Self {
            glock: Glock::new(NAME, hold),
            now: Tick(1_000_000),
        }
    }

    /// Returns a glock that is cached in `state` and has no holders.
    fn cached(state: State) -> Self {
        Self::cached_with_hold(state, HoldTime::NONE)
    }

    fn cached_with_hold(state: State, hold: HoldTime) -> Self {
        let mut node = Self::with_hold(hold);
        node.enqueue(99, state, PLAIN);
        node.granted(state.mode());
        node.instantiated();
        node.release(99);
        assert_eq!(
            (node.glock.state(), node.glock.queue.holders.len()),
            (state, 0)
        );
        node
    }

    #[track_caller]
    fn step(&mut self, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        self.glock.step(self.now, input, &mut out);
        assert_eq!(invariants::check(&self.glock), Ok(()), "{:#?}", self.glock);
        // Drop the timer that limits the wait for a new lock: only `newcomer.rs` tests it.
        let timeout = self.glock.patience_ends();
        out.retain(|output| !matches!(output, Output::ArmTimer { at } if Some(*at) == timeout));
        out
    }

    fn enqueue(&mut self, id: u64, state: State, flags: HolderFlags) -> Vec<Output> {
        self.step(enqueue(id, state, flags, Owner(id)))
    }

    fn release(&mut self, id: u64) -> Vec<Output> {
        self.step(Input::Dequeue {
            holder: HolderId(id),
            release: Release::Normal,
        })
    }

    fn release_yielding(&mut self, id: u64) -> Vec<Output> {
        self.step(Input::Dequeue {
            holder: HolderId(id),
            release: Release::Yield,
        })
    }

    fn callback(&mut self, wanted: Mode) -> Vec<Output> {
        self.step(Input::Callback { wanted })
    }

    /// Delivers the lock manager's grant of `mode`.
    fn granted(&mut self, mode: Mode) -> Vec<Output> {
        self.reply(Status::Granted, Some(mode))
    }

    fn reply(&mut self, status: Status, mode: Option<Mode>) -> Vec<Output> {
        self.step(Input::Reply {
            status,
            mode,
            token: Token(5),
            value: None,
        })
    }

    fn hook_done(&mut self) -> Vec<Output> {
        self.step(Input::HookDone)
    }

    fn instantiated(&mut self) -> Vec<Output> {
        self.step(Input::Instantiated { ok: true })
    }

    fn timer(&mut self) -> Vec<Output> {
        self.step(Input::Timer)
    }

    fn after(&mut self, micros: u64) -> &mut Self {
        self.now = self.now.plus(micros);
        self
    }
}

fn enqueue(id: u64, state: State, flags: HolderFlags, owner: Owner) -> Input {
    Input::Enqueue {
        holder: HolderId(id),
        state,
        flags,
        owner,
    }
}

fn granted(id: u64) -> Output {
    Output::Granted {
        holder: HolderId(id),
        token: Token(5),
    }
}

fn failed(id: u64, why: Failure) -> Output {
    Output::Failed {
        holder: HolderId(id),
        why,
    }
}

fn request(mode: Mode, flags: RequestFlags, owner: u64) -> Output {
    Output::Dlm(Message::Request {
        mode,
        flags,
        owner: Owner(owner),
    })
}

fn convert(mode: Mode, flags: RequestFlags, owner: u64) -> Output {
    Output::Dlm(Message::Convert {
        mode,
        flags,
        owner: Owner(owner),
    })
}

const UNLOCK: Output = Output::Dlm(Message::Unlock);
const CANCEL: Output = Output::Dlm(Message::Cancel);

const fn invalidate(to: State) -> Output {
    Output::Invalidate { to }
}

#[test]
fn a_glock_is_acquired_cached_demoted_reacquired_and_freed() {
    let mut node = TestNode::new();
    assert!(node.glock.is_free());
    assert_eq!(
        node.enqueue(1, State::Ex, PLAIN),
        [request(Mode::Ex, NONE, 1)]
    );
    assert_eq!(node.granted(Mode::Ex), [Output::Instantiate]);
    assert_eq!(node.instantiated(), [granted(1)]);
    assert_eq!(node.release(1), [], "the lock stays cached");
    assert_eq!(
        node.enqueue(2, State::Sh, PLAIN),
        [granted(2)],
        "a cached lock needs no message"
    );
    assert_eq!(node.release(2), []);
    assert_eq!(node.callback(Mode::Ex), [Output::Sync]);
    assert_eq!(node.hook_done(), [invalidate(State::Un)]);
    assert_eq!(node.hook_done(), [convert(Mode::Nl, NONE, 0)]);
    assert_eq!(node.granted(Mode::Nl), []);
    assert!(!node.glock.is_free(), "the NL lock is kept");
    assert_eq!(
        node.enqueue(3, State::Sh, PLAIN),
        [convert(Mode::Pr, QUECVT, 3)]
    );
    assert_eq!(node.granted(Mode::Pr), [Output::Instantiate]);
    assert_eq!(node.instantiated(), [granted(3)]);
    assert_eq!(node.release(3), []);
    assert_eq!(node.step(Input::Free), [invalidate(State::Un)]);
    assert_eq!(node.hook_done(), [UNLOCK]);
    assert_eq!(node.reply(Status::Unlocked, None), []);
    assert!(node.glock.is_free());
}
