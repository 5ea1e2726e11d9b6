//! The *hoarder*: a client in the cluster simulator that takes very many locks and then ends. The run checks that this
//! load costs no other process its lease. The hoarder's locks are not recorded for the checkers.

use dlm_core::cluster::{Name, Versions};
use dlm_core::link::{BulkOperation, OperationKind};
use dlm_core::{LockId, LockspaceId, Mode, Owner, RequestFlags, ResourceName, Status, Tick};
use glock_core::session::Request;
use glock_core::session::{
    Config, Input as SessionInput, Outcome, Output as SessionOutput, Session, StreamId, Ticket,
};

use super::super::process::Birth;
use super::super::{Input, Output, ProcessId};
use super::setup::{Effect, Ending, In, Out};
use super::{Counters, CoveragePoint, Message, Setup, TIMING, endpoint, process_at};

/// How many locks the hoarder takes, and how many it asks for at once.
const LOCKS: u64 = 64_000;
const WINDOW: u64 = 256;

/// How long after its start the hoarder ends.
const LIFE_US: u64 = 10_000_000;

#[derive(Debug)]
pub struct Hoarder {
    birth: Birth,
    session: Session,
    counters: Counters,
    lockspace: LockspaceId,
    held: u64,
    ends: Option<(Tick, Ending)>,
}

impl Hoarder {
    pub(super) fn start(
        now: Tick,
        birth: Birth,
        ending: Ending,
        setup: &Setup,
        out: &mut Out,
    ) -> Self {
        let config = Config {
            name: Name::new("hoarder").expect("a name"),
            nonce: birth.seed.into(),
            versions: Versions { min: 1, max: 1 },
            attests: None,
            endpoints: (0..setup.servers).map(ProcessId).map(endpoint).collect(),
            timing: TIMING,
            seed: birth.seed,
        };
        out.push(Output::WakeAt(now));
        Self {
            birth,
            session: Session::new(now, config),
            counters: setup.counters.clone(),
            lockspace: LockspaceId(0),
            held: 0,
            ends: Some((now.plus(LIFE_US), ending)),
        }
    }

    pub(super) fn step(&mut self, now: Tick, input: In, out: &mut Out) {
        let input = match input {
            Input::Wake => {
                out.push(Output::WakeAt(now.plus(TIMING.tick_us)));
                match self.ends.take_if(|(at, _)| *at <= now) {
                    None => SessionInput::Clock,
                    Some((_, Ending::Goodbye)) => SessionInput::Goodbye,
                    Some((_, Ending::Death)) => return out.push(Output::Exit),
                    Some((_, Ending::Leave)) => {
                        let (ticket, lockspace) = (Ticket(0), self.lockspace);
                        let kind = BulkOperation::LeaveLockspace { lockspace };
                        SessionInput::Request(ticket, Request::Bulk(kind))
                    }
                }
            }
            Input::Datagram {
                message: Message::Answer { call, answer, .. },
                ..
            } => SessionInput::Answered { call, answer },
            Input::Message {
                stream,
                message: Message::Down(message),
            } => SessionInput::Received {
                stream: StreamId(stream.number),
                message,
            },
            Input::Closed { stream } => SessionInput::Closed {
                stream: StreamId(stream.number),
            },
            _ => return,
        };
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut outputs = Vec::new();
            self.session.step(now, input, &mut outputs);
            for output in outputs {
                out.extend(self.carry_out(output, &mut inputs));
            }
        }
    }

    fn carry_out(
        &mut self,
        output: SessionOutput,
        inputs: &mut Vec<SessionInput>,
    ) -> Option<Effect> {
        match output {
            SessionOutput::Call {
                call,
                endpoint,
                request,
            } => {
                let (to, asked) = (process_at(&endpoint), *request);
                let message = Message::Call {
                    pauses: false,
                    of: 0,
                    call,
                    asked,
                };
                return Some(Output::Datagram { to, message });
            }
            SessionOutput::Open {
                stream,
                endpoint,
                hello,
            } => {
                return Some(Output::Open {
                    to: process_at(&endpoint),
                    number: stream.0,
                    message: Message::Hello(hello),
                });
            }
            SessionOutput::Send { stream, message } => {
                let (stream, message) = (self.birth.stream_key(stream.0), Message::Up(message));
                return Some(Output::Message { stream, message });
            }
            SessionOutput::Close { stream } => {
                let stream = self.birth.stream_key(stream.0);
                return Some(Output::Close { stream });
            }
            SessionOutput::Joined { .. } => inputs.push(SessionInput::Request(
                Ticket(0),
                Request::Open {
                    name: Name::new("hoard").expect("a name"),
                    options: None,
                },
            )),
            SessionOutput::Answer { answer, .. } => self.answered(&answer, inputs),
            SessionOutput::Lost { .. } => self.counters.increment(CoveragePoint::SessionLost),
            _ => {}
        }
        None
    }

    fn answered(&mut self, answer: &Outcome, inputs: &mut Vec<SessionInput>) {
        match answer {
            Outcome::Opened { lockspace, .. } => {
                self.lockspace = *lockspace;
                inputs.extend((1..=WINDOW).map(|number| self.request(number)));
            }
            Outcome::Lock(completion) if completion.status == Status::Granted => {
                self.held += 1;
                if self.held + WINDOW <= LOCKS {
                    inputs.push(self.request(self.held + WINDOW));
                } else if self.held == LOCKS {
                    self.counters.increment(CoveragePoint::Hoarded);
                }
            }
            Outcome::Purged { .. } => inputs.push(SessionInput::Goodbye),
            _ => {}
        }
    }

    fn request(&self, number: u64) -> SessionInput {
        let kind = OperationKind::Request {
            lockspace: self.lockspace,
            lock: LockId(number),
            name: ResourceName::new(number.to_string().as_bytes()).expect("a name"),
            mode: Mode::Ex,
            flags: RequestFlags::empty(),
            owner: Owner(0),
        };
        let ticket = Ticket(number);
        SessionInput::Request(ticket, Request::Lock(kind))
    }
}
