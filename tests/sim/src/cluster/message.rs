//! The messages between the processes of the simulated lock cluster, their abbreviated `Debug` output, and the servers'
//! addresses. A fault can *move* a server to a new address. Messages to its former address are lost.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use glockwork_proto::internal::backup::BackupMessage;
use std::rc::Rc;

use dlm_core::SessionId;
use dlm_core::call::{Call, CallAnswer, CallId};
use dlm_core::cluster::Endpoint;
use dlm_core::link::{FromServer, Hello, SlotMap, ToServer};
use dlm_server::machine::Inquiry;
use dlm_server::machine::PeerMessage;
use dlm_server::members::ServerIdentity;

use super::super::ProcessId;
use super::super::process::Birth;
use super::super::random::Digest;

/// A map from slots (hash partitions of the resources) to servers is printed in full only up to this many slots.
const SLOTS_PRINTED_MAX: usize = 4;

/// A message of this cluster.
#[derive(Clone)]
pub enum Message {
    /// Between servers.
    Peer(PeerMessage),
    /// Opens a connection between servers with the sender's identity and address.
    Greeting(ServerIdentity, Endpoint),
    /// A session calls a server.
    Call {
        /// The session's client ID in the history.
        of: u64,
        call: CallId,
        asked: Call,
        /// Whether the session can pause.
        pauses: bool,
    },
    Answer {
        of: u64,
        call: CallId,
        answer: CallAnswer,
    },
    /// A call or hello for another server, and whether it has passed a relay already.
    Relayed(Endpoint, bool, Box<Self>),
    /// The leader's question about unresponsive sessions, and a master's answer.
    Inquiry(Inquiry),
    Needed(Vec<SessionId>),
    /// A message about the copies of locks that one server keeps for another.
    Backup(BackupMessage),
    /// The first message of a stream.
    Hello(Hello),
    /// A stream message from the session to the server.
    Up(ToServer),
    /// A stream message from the server to the session.
    Down(FromServer),
}

impl Message {
    /// Returns whether it has more than about 500 bytes on the wire.
    pub(super) fn is_large(&self) -> bool {
        match self {
            Self::Peer(PeerMessage::Raft(bytes)) => bytes.len() > 500,
            Self::Peer(PeerMessage::Relayed { answer, .. }) | Self::Answer { answer, .. } => {
                matches!(answer, CallAnswer::Map(_))
            }
            Self::Down(FromServer::Map(map)) => map.slots.len() > 40,
            Self::Up(ToServer::Claims { claims, .. }) => claims.len() > 10,
            Self::Down(FromServer::Welcome(_)) => true,
            _ => false,
        }
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Peer(message) => peer(message, f),
            Self::Greeting(_, at) => write!(f, "greeting from {at}"),
            Self::Relayed(target, _, inner) => write!(f, "for {target}: {inner:?}"),
            Self::Inquiry(silent) => write!(f, "silent {silent:?}"),
            Self::Backup(message) => message.fmt(f),
            Self::Needed(needed) => write!(f, "needed {needed:?}"),
            Self::Call {
                of, call, asked, ..
            } => write!(f, "call {of:x}/{} {asked:?}", call.0),
            Self::Answer { of, call, answer } => {
                write!(f, "answer {of:x}/{} ", call.0)?;
                match answer {
                    CallAnswer::Map(known) => map(known, f),
                    other => other.fmt(f),
                }
            }
            Self::Hello(hello) => {
                let Hello {
                    session,
                    generation,
                    after,
                    ..
                } = hello;
                write!(f, "hello {} {generation} {after}", session.0)
            }
            Self::Up(message) => message.fmt(f),
            Self::Down(FromServer::Welcome(welcome)) => {
                let (process, last) = (welcome.incarnation.0, welcome.last_number);
                write!(f, "welcome {process} {last} ")?;
                map(&welcome.map, f)
            }
            Self::Down(FromServer::Map(known)) => map(known, f),
            Self::Down(message) => message.fmt(f),
        }
    }
}

fn map(known: &SlotMap, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    write!(f, "map {} of {}", known.index.0, known.slots.len())?;
    if known.slots.len() > SLOTS_PRINTED_MAX {
        return Ok(());
    }
    for entry in &known.slots {
        let (slot, epoch, serves) = (entry.slot.number(), entry.epoch.0, entry.serving);
        let server = entry.master.as_ref().map_or(0, |master| master.server.0);
        write!(f, " ({slot} {epoch} {:?} {server} {serves})", entry.origin)?;
    }
    Ok(())
}

fn peer(message: &PeerMessage, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match message {
        PeerMessage::Raft(bytes) => {
            write!(f, "raft {} {:x}", bytes.len(), Digest::of_bytes(bytes))
        }
        PeerMessage::Relayed { call, answer } => match answer {
            CallAnswer::Map(known) => map(known, f),
            other => write!(f, "relayed {} {other:?}", call.0),
        },
        PeerMessage::Image {
            slot, epoch, chunk, ..
        } => {
            let (slot, epoch, piece) = (slot.number(), epoch.0, chunk.number);
            write!(f, "image {slot} {epoch} piece {piece}")
        }
        other => write!(f, "{other:?}"),
    }
}

/// The addresses of the servers that have moved. All processes share this table. It decides which addresses are
/// reachable, and gives a starting server its peers' current addresses, as an operator would.
#[derive(Clone, Debug, Default)]
pub struct NewAddresses(Rc<RefCell<BTreeMap<ProcessId, Endpoint>>>);

impl NewAddresses {
    /// Returns the address at which a starting server listens.
    pub(super) fn listen(&self, birth: Birth) -> Endpoint {
        if birth.moves > 0 {
            let at = Endpoint::lossy(&format!("host{1}-moved{0}:{1}", birth.moves, birth.id.0));
            self.0.borrow_mut().insert(birth.id, at);
        }
        self.address(birth.id)
    }

    pub(super) fn address(&self, process: ProcessId) -> Endpoint {
        let new_addresses = self.0.borrow().get(&process).cloned();
        new_addresses.unwrap_or_else(|| endpoint(process))
    }

    pub(super) fn any(&self) -> bool {
        !self.0.borrow().is_empty()
    }

    /// Returns whether a client reaches a server at this address. The host names in a client's settings follow a server
    /// that moves.
    pub(super) fn client_reaches(&self, at: &Endpoint) -> bool {
        let process = process_at(at);
        *at == endpoint(process) || *at == self.address(process)
    }
}

/// Returns a server's original address.
#[must_use]
pub fn endpoint(process: ProcessId) -> Endpoint {
    Endpoint::new(format!("host{0}:{0}", process.0)).expect("an endpoint")
}

/// Returns the process that an address belongs to.
#[must_use]
pub fn process_at(endpoint: &Endpoint) -> ProcessId {
    let number = endpoint.as_str().rsplit(':').next();
    let number = number.and_then(|number| number.parse().ok());
    ProcessId(number.expect("the simulator made this address"))
}
