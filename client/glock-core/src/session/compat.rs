//! A second interface to the client's session state machine, with one enum each for all inputs and outputs. Its tags,
//! which match a reply to its request, are plain numbers. It suits callers that log or compare inputs and outputs, such
//! as the simulator.

use alloc::boxed::Box;
use alloc::vec::Vec;

use dlm_core::cluster::{ClusterOptions, Endpoint, Name, ReplayOrder};
use dlm_core::{LockId, LockspaceId, LogIndex, Mode, Owner, SessionId, Tick};

use super::SessionMachine;
use super::call::{Call, CallAnswer, CallId};
use super::event::{Action, Incoming, LockNotice, Loss, Outcome, Request, StreamId, Tag};
use super::link::{BulkOperation, FromServer, Hello, OperationKind, ToServer};

/// A session whose tags are [`Ticket`]s.
pub type Session = SessionMachine<Ticket>;

/// The caller's number for a request. It must not be reused before the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

impl Tag for Ticket {
    type Listener = ();

    fn listener(&self) -> Option<()> {
        None
    }
}

/// An [`Incoming`], or a [`Request`] with its ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    Clock,
    Answered {
        call: CallId,
        answer: CallAnswer,
    },
    Received {
        stream: StreamId,
        message: FromServer,
    },
    Closed {
        stream: StreamId,
    },
    Operate {
        ticket: Ticket,
        kind: OperationKind,
    },
    Everywhere {
        ticket: Ticket,
        kind: BulkOperation,
    },
    OpenLockspace {
        ticket: Ticket,
        name: Name,
        options: Option<ClusterOptions>,
    },
    Replayed {
        ticket: Ticket,
        lockspace: LockspaceId,
        dead: SessionId,
    },
    Goodbye,
}

/// An [`Action`] or a [`LockNotice`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Call {
        call: CallId,
        endpoint: Endpoint,
        request: Box<Call>,
    },
    Open {
        stream: StreamId,
        endpoint: Endpoint,
        hello: Hello,
    },
    Send {
        stream: StreamId,
        message: ToServer,
    },
    Close {
        stream: StreamId,
    },
    Joined {
        session: SessionId,
        joined: LogIndex,
    },
    Answer {
        ticket: Ticket,
        answer: Outcome,
    },
    Blocking {
        lock: LockId,
        mode: Mode,
    },
    Orphaned {
        lock: LockId,
        owner: Owner,
    },
    Weakened {
        lock: LockId,
        mode: Mode,
    },
    ReplayWanted(ReplayOrder),
    Lost {
        why: Loss,
    },
    Ended,
}

// Above 128 bytes, moves become `memcpy` calls.
const _: () = assert!(size_of::<Input>() <= 128 && size_of::<Output>() <= 128);

impl Session {
    /// Passes one input to [`Self::handle`] or [`Self::submit`].
    pub fn step(&mut self, now: Tick, input: Input, out: &mut Vec<Output>) {
        let actions = &mut Vec::new();
        match input {
            Input::Clock => self.handle(now, Incoming::Clock, actions),
            Input::Answered { call, answer } => {
                self.handle(now, Incoming::Answered { call, answer }, actions)
            }
            Input::Received { stream, message } => {
                self.handle(now, Incoming::Received { stream, message }, actions)
            }
            Input::Closed { stream } => self.handle(now, Incoming::Closed { stream }, actions),
            Input::Goodbye => self.handle(now, Incoming::Goodbye, actions),
            Input::Operate { ticket, kind } => {
                self.submit(now, Request::Lock(kind), ticket, actions)
            }
            Input::Everywhere { ticket, kind } => {
                self.submit(now, Request::Bulk(kind), ticket, actions)
            }
            Input::OpenLockspace {
                ticket,
                name,
                options,
            } => self.submit(now, Request::Open { name, options }, ticket, actions),
            Input::Replayed {
                ticket,
                lockspace,
                dead,
            } => self.submit(now, Request::Replayed { lockspace, dead }, ticket, actions),
        }
        if matches!(actions.last(), Some(Action::Lost { .. } | Action::Ended)) {
            // Messages that earlier steps left in `out` must not be sent either.
            use Output::{Call, Open, Send};
            out.retain(|output| !matches!(output, Send { .. } | Call { .. } | Open { .. }));
        }
        out.extend(actions.drain(..).filter_map(output));
    }
}

fn output(action: Action<Ticket>) -> Option<Output> {
    Some(match action {
        Action::Call {
            call,
            endpoint,
            request,
        } => Output::Call {
            call,
            endpoint,
            request,
        },
        Action::Open {
            stream,
            endpoint,
            hello,
        } => Output::Open {
            stream,
            endpoint,
            hello,
        },
        Action::Send { stream, message } => Output::Send { stream, message },
        Action::Close { stream } => Output::Close { stream },
        Action::Joined { session, joined } => Output::Joined { session, joined },
        Action::Answer { tag, answer } => Output::Answer {
            ticket: tag,
            answer,
        },
        Action::Notify { lock, notice, .. } => match notice {
            LockNotice::Blocking(mode) => Output::Blocking { lock, mode },
            LockNotice::Orphaned(owner) => Output::Orphaned { lock, owner },
            LockNotice::Weakened(mode) => Output::Weakened { lock, mode },
        },
        Action::Gone(_) => return None,
        Action::ReplayWanted(order) => Output::ReplayWanted(order),
        Action::Lost { why } => Output::Lost { why },
        Action::Ended => Output::Ended,
    })
}
