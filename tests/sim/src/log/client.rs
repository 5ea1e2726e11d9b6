//! A client in the simulation that tests the Raft log without locks. It joins the cluster, opens lockspaces, closes its
//! session, and starts over. It uses a stream to one server, and tries another if that one does not answer.

use dlm_core::cluster::{Command, CommandRefusal, Join, Name, Reply, Versions};
use dlm_core::{SessionId, Tick};
use glockwork_proto::render;

use super::super::process::Birth;
use super::super::{Input, Output, ProcessId, Random, StreamKey};
use super::{Batch, Bytes, Message, process_of};
use crate::checkers::{ClientId, Fact, Ticket};

/// How long the client waits for an answer before it asks another server.
const TIMEOUT_US: u64 = 300_000;

/// The longest pause between two calls.
const PAUSE_US_MAX: u64 = 700_000;

/// The longest wait before a retry after a redirect or a closed stream.
const RETRY_US_MAX: u64 = 50_000;

/// The number of lockspaces. There are fewer than clients, so that clients share them.
const LOCKSPACES: u64 = 3;

/// The session's next command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Join,
    Open(SessionId, u64),
    Goodbye(SessionId),
}

/// The client's current activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    /// It pauses until the next call.
    Pausing,
    /// It waits for an answer.
    Waiting,
    /// It waits briefly before it repeats the call, possibly turning to another server.
    Retrying,
}

#[derive(Clone, Debug)]
pub struct Client {
    birth: Birth,
    random: Random,
    servers: u32,
    server: ProcessId,
    sessions: u64,
    nonce: u64,
    step: Step,
    activity: Activity,
    /// The stream to `server`, reused while it works.
    stream: Option<StreamKey>,
    /// The current call's number, and the number of streams opened so far.
    call: u64,
    streams: u64,
}

type Out = Vec<Output<Message, Batch>>;

impl Client {
    pub(super) fn start(now: Tick, birth: Birth, servers: u32, out: &mut Out) -> Self {
        let mut random = Random::new(birth.seed);
        let server = ProcessId(random.below(servers.into()) as u32);
        let nonce = random.draw();
        let mut client = Self {
            birth,
            random,
            servers,
            server,
            sessions: 1,
            nonce,
            step: Step::Join,
            activity: Activity::Pausing,
            stream: None,
            call: 0,
            streams: 0,
        };
        client.pause(now, out);
        client
    }

    /// Returns the ID of the current or next session.
    #[must_use]
    pub const fn id(&self) -> ClientId {
        self.birth.client_id(self.sessions)
    }

    pub(super) fn step(&mut self, now: Tick, input: Input<Message, ()>, out: &mut Out) {
        match input {
            Input::Wake => match self.activity {
                Activity::Pausing => self.begin(now, out),
                Activity::Waiting => {
                    self.close_stream(out);
                    self.server = ProcessId(self.random.below(self.servers.into()) as u32);
                    self.send_call(now, out);
                }
                Activity::Retrying => self.send_call(now, out),
            },
            Input::Message { stream, message } if self.stream == Some(stream) => {
                self.receive(now, message, out);
            }
            Input::Closed { stream } if self.stream == Some(stream) => {
                self.stream = None;
                if self.activity == Activity::Waiting {
                    self.retry_soon(now, out);
                }
            }
            _ => {}
        }
    }

    fn receive(&mut self, now: Tick, message: Message, out: &mut Out) {
        if self.activity != Activity::Waiting {
            return;
        }
        match message {
            Message::Done { number, reply } if number == self.call => {
                self.answered(now, reply, out);
            }
            Message::Elsewhere { number, leader } if number == self.call => {
                let next = leader
                    .map(process_of)
                    .filter(|process| *process != self.server);
                if let Some(next) = next {
                    self.close_stream(out);
                    self.server = next;
                }
                self.retry_soon(now, out);
            }
            _ => {}
        }
    }

    fn retry_soon(&mut self, now: Tick, out: &mut Out) {
        self.activity = Activity::Retrying;
        let micros = self.random.below(RETRY_US_MAX);
        out.push(Output::WakeAt(now.plus(micros)));
    }

    fn pause(&mut self, now: Tick, out: &mut Out) {
        self.activity = Activity::Pausing;
        let micros = self.random.below(PAUSE_US_MAX);
        out.push(Output::WakeAt(now.plus(micros)));
    }

    fn begin(&mut self, now: Tick, out: &mut Out) {
        self.call += 1;
        out.push(Output::Fact(Fact::Called {
            client: self.id(),
            ticket: Ticket(self.call),
            what: format!("{:?}", self.step),
        }));
        self.send_call(now, out);
    }

    fn send_call(&mut self, now: Tick, out: &mut Out) {
        self.activity = Activity::Waiting;
        let command = Bytes(render::command(&self.command()));
        let number = self.call;
        let message = Message::Ask { number, command };
        out.push(match self.stream {
            Some(stream) => Output::Message { stream, message },
            None => self.open(message),
        });
        out.push(Output::WakeAt(now.plus(TIMEOUT_US)));
    }

    fn open(&mut self, message: Message) -> Output<Message, Batch> {
        self.streams += 1;
        let (to, number) = (self.server, self.streams);
        self.stream = Some(self.birth.stream_key(number));
        Output::Open {
            to,
            number,
            message,
        }
    }

    fn close_stream(&mut self, out: &mut Out) {
        let stream = self.stream.take();
        out.extend(stream.map(|stream| Output::Close { stream }));
    }

    fn command(&self) -> Command {
        match self.step {
            Step::Join => Command::Join(Join {
                nonce: self.nonce.into(),
                name: Name::new(format!("client {}", self.birth.id.0)).expect("a name"),
                versions: Versions { min: 1, max: 1 },
                attests: None,
            }),
            Step::Open(session, which) => Command::OpenLockspace {
                session,
                name: Name::new(format!("lockspace {which}")).expect("a name"),
                options: None,
            },
            Step::Goodbye(session) => Command::Goodbye { session },
        }
    }

    fn answered(&mut self, now: Tick, reply: Reply, out: &mut Out) {
        let next = match (self.step, &reply) {
            (Step::Join, Reply::Joined { session, .. }) => {
                Step::Open(*session, self.random.below(LOCKSPACES))
            }
            (Step::Join, Reply::Refused(CommandRefusal::NotRunning)) => {
                self.retry_soon(now, out);
                return;
            }
            (Step::Open(session, _), Reply::LockspaceOpened { .. }) => {
                if self.random.per_mille(500) {
                    Step::Open(session, self.random.below(LOCKSPACES))
                } else {
                    Step::Goodbye(session)
                }
            }
            // `NoSuchSession` means that an earlier attempt succeeded.
            (Step::Goodbye(_), Reply::Done | Reply::Refused(CommandRefusal::NoSuchSession)) => {
                Step::Join
            }
            (step, reply) => panic!("{step:?} is answered {reply:?}"),
        };
        let client = self.id();
        out.push(Output::Fact(Fact::Answered {
            client,
            ticket: Ticket(self.call),
            how: format!("{reply:?}"),
        }));
        self.step = next;
        if next == Step::Join {
            out.push(Output::Fact(Fact::Left { client }));
            self.sessions += 1;
            self.nonce = self.random.draw();
        }
        self.pause(now, out);
    }
}
