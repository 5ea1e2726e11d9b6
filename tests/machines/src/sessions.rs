//! A benchmark of one lock and unlock through the state machines of a client's session and of a single lock server,
//! connected by a queue instead of a network. `pair` returns a closure that runs one iteration.

use std::collections::VecDeque;

use dlm_core::cluster::{Endpoint, Name, Timing, Versions};
use dlm_core::link::OperationKind;
use dlm_core::{Limits, LockId, LockspaceId, Mode, Owner, RequestFlags, ServerId, Tick};
use dlm_machine::machine::{self, MachineConfig, ServerMachine};
use dlm_machine::members::ServerIdentity;
use dlm_machine::replica::{self, Replica};
use dlm_machine::storage::{ClusterId, Founding, Identity, MemoryStorage, Storage};
use glock_core::GlockName;
use glock_core::session::{self, Outcome, Request, SessionMachine, Tag};

/// A cluster that has made no progress after this many ticks never will.
const TICKS_MAX: usize = 10_000;

/// The caller's data for a request. As in the real client, a part of it, the listener, is stored with the granted lock.
struct Caller(u64);

impl Tag for Caller {
    type Listener = u64;

    fn listener(&self) -> Option<u64> {
        Some(self.0)
    }
}

enum Message {
    ToSession(session::Incoming),
    ToServer(machine::Input),
}

struct Both {
    now: Tick,
    session: SessionMachine<Caller>,
    server: ServerMachine,
    disk: MemoryStorage,
    in_transit: VecDeque<Message>,
    from_session: Vec<session::Action<Caller>>,
    from_server: Vec<machine::Output>,
    lockspace: Option<LockspaceId>,
    answered: u64,
}

impl Both {
    /// Connects a session to a server and opens a lockspace.
    fn new() -> Self {
        let now = Tick(1_000_000);
        let endpoint = Endpoint::new("server:7170").expect("an address");
        let name = Name::new("node").expect("a name");
        let identity = Identity {
            cluster: ClusterId(1),
            server: ServerId(1),
            server_identity: ServerIdentity(1),
        };
        let mut disk = MemoryStorage::create(identity, Founding::First);
        let stored = disk.open().expect("no fault is injected");
        let mut actions = Vec::new();
        let replica = Replica::new(now, replica::Config::DEFAULT, stored, 1, &mut actions);
        let config = MachineConfig {
            server: identity.server,
            nonce: 1,
            endpoint: endpoint.clone(),
            peer_endpoint: endpoint.clone(),
            timing: Timing::DEFAULT,
            limits: Limits::DEFAULT,
            fence_command: false,
            seed: 1,
        };
        let replica = replica.expect("its configuration is sound");
        let mut from_server = Vec::new();
        let server = ServerMachine::new(now, config, replica, actions, &mut from_server);
        let config = session::Config {
            name: name.clone(),
            nonce: 2,
            versions: Versions { min: 1, max: 1 },
            attests: None,
            endpoints: vec![endpoint],
            timing: Timing::DEFAULT,
            seed: 1,
        };
        let mut both = Self {
            now,
            session: SessionMachine::new(now, config),
            server,
            disk,
            in_transit: VecDeque::new(),
            from_session: Vec::new(),
            from_server,
            lockspace: None,
            answered: 0,
        };
        both.until(|both| both.session.id().is_some());
        both.submit(Request::Open {
            name,
            options: None,
        });
        both.until(|both| both.lockspace.is_some());
        // The first lock waits until the server serves its resource and the session has a stream to it.
        both.lock(1);
        both.until(|both| both.answered == 1);
        both.unlock(1);
        both
    }

    fn until(&mut self, what: impl Fn(&Self) -> bool) {
        for _ in 0..TICKS_MAX {
            if what(self) {
                return;
            }
            self.now = self.now.plus(Timing::DEFAULT.tick_us);
            self.in_transit
                .push_back(Message::ToServer(machine::Input::Tick));
            self.in_transit
                .push_back(Message::ToSession(session::Incoming::Clock));
            self.deliver_all();
        }
        panic!("the session and the server make no progress");
    }

    fn deliver_all(&mut self) {
        while let Some(message) = self.in_transit.pop_front() {
            match message {
                Message::ToSession(input) => {
                    self.session.handle(self.now, input, &mut self.from_session);
                }
                Message::ToServer(input) => {
                    self.server.step(self.now, input, &mut self.from_server)
                }
            }
            self.route_outputs();
        }
    }

    fn route_outputs(&mut self) {
        for output in self.from_session.drain(..) {
            self.in_transit.push_back(Message::ToServer(match output {
                session::Action::Call { call, request, .. } => {
                    let asked = *request;
                    machine::Input::Call { call, asked }
                }
                session::Action::Open { stream, hello, .. } => {
                    let stream = machine::StreamId(stream.0);
                    machine::Input::StreamOpened { stream, hello }
                }
                session::Action::Send { stream, message } => {
                    let stream = machine::StreamId(stream.0);
                    machine::Input::StreamMessage { stream, message }
                }
                session::Action::Answer { answer, .. } => {
                    if let Outcome::Opened { lockspace, .. } = answer {
                        self.lockspace = Some(lockspace);
                    } else {
                        self.answered += 1;
                    }
                    continue;
                }
                _ => continue,
            }));
        }
        for output in self.from_server.drain(..) {
            self.in_transit.push_back(match output {
                machine::Output::Persist(write) => {
                    self.disk.write(&write).expect("no fault is injected");
                    let number = write.number;
                    Message::ToServer(machine::Input::Persisted { number })
                }
                machine::Output::Answer { call, answer } => {
                    Message::ToSession(session::Incoming::Answered { call, answer })
                }
                machine::Output::StreamSend { stream, message } => {
                    let stream = session::StreamId(stream.0);
                    Message::ToSession(session::Incoming::Received { stream, message })
                }
                _ => continue,
            });
        }
    }

    fn submit(&mut self, request: Request) {
        self.session.submit(
            self.now,
            request,
            Caller(self.answered),
            &mut self.from_session,
        );
        self.route_outputs();
        self.deliver_all();
    }

    fn operate(&mut self, kind: OperationKind) {
        self.submit(Request::Lock(kind));
    }

    fn lock(&mut self, number: u64) {
        self.operate(OperationKind::Request {
            lockspace: self.lockspace.expect("the lockspace is open"),
            lock: LockId(number),
            name: GlockName::inode(number).resource(),
            mode: Mode::Ex,
            flags: RequestFlags::empty(),
            owner: Owner(0),
        });
    }

    fn unlock(&mut self, number: u64) {
        self.operate(OperationKind::Unlock {
            lock: LockId(number),
            flags: RequestFlags::empty(),
            value: None,
            quiet: true,
        });
    }
}

/// Takes and releases one lock while the session holds a thousand others.
pub(crate) fn pair() -> Box<dyn FnMut()> {
    const OTHERS: u64 = 1000;
    let mut both = Both::new();
    (1..=OTHERS).for_each(|number| both.lock(number));
    let mut number = OTHERS;
    Box::new(move || {
        number += 1;
        let answered = both.answered;
        both.lock(number);
        both.unlock(number);
        assert_eq!(both.answered, answered + 2);
    })
}
