//! A server: the real [`ServerMachine`] on a disk that is never read again.

use dlm_core::cluster::Timing;
use dlm_core::link::FromServer;
use dlm_core::{Limits, ServerId, Tick};
use dlm_server::machine::{Input, MachineConfig, Notice, Output, ServerMachine, StreamId};
use dlm_server::members::{Member, Members, ServerIdentity, VOTERS_MAX};
use dlm_server::replica::{Config, Replica, Role};
use dlm_server::storage::{ClusterId, Founding, Identity, MemoryStorage};

use super::super::ProcessId;
use super::super::cluster::endpoint;
use super::super::log::{place_of, server_at};
use super::frame::{Frame, Message, Said, Way};

/// The timing with which a real cluster starts.
pub(super) const TIMING: Timing = Timing::DEFAULT;

/// Stream and call IDs hold the client's host index above this bit, and the client's own number below.
const PLACE_SHIFT: u32 = 40;

#[derive(Debug)]
pub(super) struct Server {
    node: ServerMachine,
    /// The time of the next tick.
    pub(super) tick_at: Tick,
    /// How often its own lease ran out.
    pub(super) leases_lost: u64,
    out: Vec<Output>,
}

fn identity(place: usize) -> Identity {
    Identity {
        cluster: ClusterId(1),
        server: server_at(ProcessId(place as u32)),
        server_identity: ServerIdentity(place as u128 + 1000),
    }
}

impl Server {
    /// Starts one of `servers` founding members. A real cluster founds with at most seven and adds the rest, with the
    /// same result: seven voters, and learners.
    pub(super) fn start(
        now: Tick,
        place: usize,
        (servers, seed): (usize, u64),
        said: &mut Vec<Said>,
    ) -> Self {
        let members = (0..servers).map(|other| {
            let member = Member {
                identity: identity(other).server_identity,
                voter: other < VOTERS_MAX,
            };
            (identity(other).server, member)
        });
        let founding = Founding::Together(Members::new(members));
        let stored = MemoryStorage::create(identity(place), founding).open();
        let stored = stored.expect("a new disk is whole");
        let mut actions = Vec::new();
        let replica = Replica::new(now, Config::of(&TIMING), stored, seed, &mut actions);
        let replica = replica.expect("the configuration is sound");
        let address = endpoint(ProcessId(place as u32));
        let config = MachineConfig {
            server: identity(place).server,
            nonce: seed.into(),
            endpoint: address.clone(),
            peer_endpoint: address,
            timing: TIMING,
            limits: Limits::DEFAULT,
            fence_command: false,
            seed,
        };
        let mut out = Vec::new();
        let node = ServerMachine::new(now, config, replica, actions, &mut out);
        let mut server = Self {
            node,
            // Stagger the ticks, because real servers do not start simultaneously.
            tick_at: now.plus(seed % TIMING.tick_us),
            leases_lost: 0,
            out,
        };
        server.act(said);
        server
    }

    pub(super) const fn node(&self) -> &ServerMachine {
        &self.node
    }

    pub(super) fn leads(&self) -> bool {
        self.node.replica().role().0 == Role::Leader
    }

    pub(super) fn look(&mut self, now: Tick, said: &mut Vec<Said>) {
        self.tick_at = now.plus(TIMING.tick_us);
        self.node.step(now, Input::Tick, &mut self.out);
        self.act(said);
    }

    pub(super) fn written(&mut self, now: Tick, number: u64, said: &mut Vec<Said>) {
        self.node
            .step(now, Input::Persisted { number }, &mut self.out);
        self.act(said);
    }

    /// Handles a frame in one step, as the server's loop does.
    pub(super) fn hear(&mut self, now: Tick, frame: Frame, said: &mut Vec<Said>) {
        let Frame {
            from,
            way,
            messages,
        } = frame;
        let inputs = messages.into_iter().filter_map(|message| {
            Some(match (way, message) {
                (Way::Peers, Message::Peer(message)) => Input::Peer {
                    from: ServerId(from as u64 + 1),
                    message: Box::new(message),
                },
                (Way::Call(number), Message::Call(asked)) => Input::Call {
                    call: dlm_core::call::CallId(at(from, number)),
                    asked,
                },
                (Way::Stream(number), message) => {
                    let stream = StreamId(at(from, number));
                    match message {
                        Message::Hello(hello) => Input::StreamOpened { stream, hello },
                        Message::Up(message) => Input::StreamMessage { stream, message },
                        Message::Close => Input::StreamClosed { stream },
                        _ => return None,
                    }
                }
                _ => return None,
            })
        });
        self.node.step_all(now, inputs, &mut self.out);
        self.act(said);
    }

    fn act(&mut self, said: &mut Vec<Said>) {
        for output in self.out.drain(..) {
            let stream = |stream: StreamId| {
                let (to, number) = place_and_number(stream.0);
                (to, Way::Stream(number))
            };
            let ((to, way), message) = match output {
                Output::Persist(write) => {
                    let (number, sync) = (write.number, write.sync);
                    said.push(Said::Write { number, sync });
                    continue;
                }
                Output::Send { to, message } => {
                    let to = place_of(to).0 as usize;
                    ((to, Way::Peers), Message::Peer(*message))
                }
                Output::Answer { call, answer } => {
                    let (to, number) = place_and_number(call.0);
                    ((to, Way::Call(number)), Message::Answer(answer))
                }
                Output::StreamSend {
                    stream: to,
                    message,
                } => (stream(to), Message::Down(message)),
                Output::StreamEnd { stream: to, why } => {
                    let refused = Message::Down(FromServer::Refused { why });
                    let (to, way) = stream(to);
                    let message = refused;
                    said.push(Said::Send { to, way, message });
                    ((to, way), Message::Close)
                }
                Output::Log(Notice::LeaseRanOut) => {
                    self.leases_lost += 1;
                    continue;
                }
                Output::Log(_) | Output::Fence { .. } | Output::Ordered { .. } => continue,
            };
            said.push(Said::Send { to, way, message });
        }
    }
}

const fn at(place: usize, number: u64) -> u64 {
    ((place as u64) << PLACE_SHIFT) + number
}

const fn place_and_number(at: u64) -> (usize, u64) {
    ((at >> PLACE_SHIFT) as usize, at & ((1 << PLACE_SHIFT) - 1))
}
