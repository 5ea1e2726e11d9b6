//! Benchmarks of a glock, a cluster lock that a node caches between uses. Each returns a closure for one iteration.

use dlm_core::{Mode, Owner, Status, Tick, Token};
use glock_core::{
    Glock, GlockName, HoldTime, HolderFlags, HolderId, Input, Output, Release, State,
};

struct Node {
    glock: Glock,
    out: Vec<Output>,
    now: u64,
}

impl Node {
    fn new() -> Self {
        let mut node = Self {
            glock: Glock::new(GlockName::inode(1), HoldTime::NONE),
            out: Vec::new(),
            now: 0,
        };
        node.hold();
        node.granted(Mode::Ex);
        node.step(Input::Instantiated { ok: true });
        node.let_go();
        node
    }

    fn step(&mut self, input: Input) {
        self.now += 1;
        self.out.clear();
        self.glock.step(Tick(self.now), input, &mut self.out);
    }

    fn hold(&mut self) {
        self.step(Input::Enqueue {
            holder: HolderId(1),
            state: State::Ex,
            flags: HolderFlags::empty(),
            owner: Owner(1),
        });
    }

    fn let_go(&mut self) {
        self.step(Input::Dequeue {
            holder: HolderId(1),
            release: Release::Normal,
        });
    }

    fn granted(&mut self, mode: Mode) {
        self.step(Input::Reply {
            status: Status::Granted,
            mode: Some(mode),
            token: Token(1),
            value: None,
        });
    }
}

/// Takes and releases a glock that the node has cached, which needs no message.
pub(crate) fn cached() -> Box<dyn FnMut()> {
    let mut node = Node::new();
    Box::new(move || {
        node.hold();
        node.let_go();
    })
}

/// Gives the glock up to another node, with a write-back and an invalidation, and then requests it again.
pub(crate) fn given_up() -> Box<dyn FnMut()> {
    let mut node = Node::new();
    Box::new(move || {
        node.step(Input::Callback { wanted: Mode::Ex });
        node.step(Input::HookDone);
        node.step(Input::HookDone);
        node.granted(Mode::Nl);
        node.hold();
        node.granted(Mode::Ex);
        node.step(Input::Instantiated { ok: true });
        node.let_go();
        assert_eq!(node.glock.state(), State::Ex);
    })
}
