//! The transport with which a simulated lock server relays calls and streams. The real machines choose the way.

use std::collections::BTreeMap;

use dlm_core::call::{CallAnswer, CallId};
use dlm_core::cluster::Endpoint;
use dlm_server::machine::ServerMachine;

use super::super::process::Birth;
use super::super::{Input, Output, ProcessId, StreamKey};
use super::disk::process_of;
use super::setup::{Effect, In, Out};
use super::{Message, process_at};

#[derive(Debug)]
pub(super) struct Relay {
    birth: Birth,
    /// Where the answer to each relayed call goes.
    callers: BTreeMap<(u64, CallId), ProcessId>,
    /// The other half of each relayed stream, in both directions.
    pipes: BTreeMap<StreamKey, StreamKey>,
    opened: u64,
}

/// Addresses a client's message for `target`.
pub(super) fn address(
    target: Endpoint,
    relay: Option<&Endpoint>,
    message: Message,
) -> (ProcessId, Message) {
    match relay {
        Some(relay) => (
            process_at(relay),
            Message::Relayed(target, false, Box::new(message)),
        ),
        None => (process_at(&target), message),
    }
}

impl Relay {
    pub(super) const fn new(birth: Birth) -> Self {
        Self {
            birth,
            callers: BTreeMap::new(),
            pipes: BTreeMap::new(),
            opened: 0,
        }
    }

    /// Passes an input on, or returns it if it is for this server.
    pub(super) fn pass(&mut self, input: In, machine: &ServerMachine, out: &mut Out) -> Option<In> {
        let output = match input {
            Input::Datagram {
                from,
                message: Message::Relayed(target, has_hopped, inner),
            } => {
                let next = machine.next_hop(&target, has_hopped).map(process_of);
                if next == Some(self.birth.id) {
                    return Some(Input::Datagram {
                        from,
                        message: *inner,
                    });
                }
                self.call(from, next, target, inner)
            }
            Input::Opened {
                stream,
                message: Message::Relayed(target, has_hopped, inner),
            } => match machine.next_hop(&target, has_hopped).map(process_of) {
                None => Output::Close { stream },
                Some(to) if to == self.birth.id => {
                    return Some(Input::Opened {
                        stream,
                        message: *inner,
                    });
                }
                Some(to) => self.open(stream, to, Message::Relayed(target, true, inner)),
            },
            Input::Datagram {
                message: message @ Message::Answer { of, call, .. },
                ..
            } => {
                let to = self.callers.remove(&(of, call))?;
                Output::Datagram { to, message }
            }
            Input::Message { stream, message } if self.pipes.contains_key(&stream) => {
                let stream = self.pipes[&stream];
                Output::Message { stream, message }
            }
            Input::Closed { stream } if self.pipes.contains_key(&stream) => {
                let stream = self.pipes.remove(&stream)?;
                self.pipes.remove(&stream);
                Output::Close { stream }
            }
            input => return Some(input),
        };
        out.push(output);
        None
    }

    fn call(
        &mut self,
        from: ProcessId,
        next: Option<ProcessId>,
        target: Endpoint,
        inner: Box<Message>,
    ) -> Effect {
        let Message::Call { of, call, .. } = *inner else {
            unreachable!("a client's only datagrams are calls")
        };
        let Some(to) = next else {
            let answer = CallAnswer::Failed;
            let message = Message::Answer { of, call, answer };
            return Output::Datagram { to: from, message };
        };
        self.callers.insert((of, call), from);
        let message = Message::Relayed(target, true, inner);
        Output::Datagram { to, message }
    }

    fn open(&mut self, stream: StreamKey, to: ProcessId, message: Message) -> Effect {
        self.opened += 1;
        let (number, onward) = (self.opened, self.birth.stream_key(self.opened));
        self.pipes.extend([(stream, onward), (onward, stream)]);
        Output::Open {
            to,
            number,
            message,
        }
    }
}
