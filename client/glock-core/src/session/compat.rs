//! A second interface to the client's session state machine, with one enum each for all inputs and outputs. Its tags,
//! which match a reply to its request, are plain numbers. It suits callers that log or compare inputs and outputs, such
//! as the simulator.

use alloc::vec::Vec;

use dlm_core::Tick;

use super::SessionMachine;
use super::call::{CallAnswer, CallId};
use super::event::{Action, Incoming, Request, StreamId, Tag};
use super::link::FromServer;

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
    Request(Ticket, Request),
    Goodbye,
}

pub type Output = Action<Ticket>;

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
            Input::Request(ticket, request) => self.submit(now, request, ticket, actions),
        }
        if matches!(actions.last(), Some(Action::Lost { .. } | Action::Ended)) {
            // Messages that earlier steps left in `out` must not be sent either.
            use Action::{Call, Open, Send};
            out.retain(|output| !matches!(output, Send { .. } | Call { .. } | Open { .. }));
        }
        // A ticket has no listener that could be gone.
        out.extend(
            actions
                .drain(..)
                .filter(|it| !matches!(it, Action::Gone(_))),
        );
    }
}
