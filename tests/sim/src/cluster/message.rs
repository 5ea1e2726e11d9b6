//! The messages between the cluster's processes, and their abbreviated `Debug` output.

use std::fmt;

use dlm_core::call::{Call, CallAnswer, CallId};
use dlm_core::cluster::Endpoint;
use dlm_core::link::{FromServer, Hello, SlotMap, ToServer};
use dlm_server::machine::PeerMessage;
use dlm_server::members::ServerIdentity;

use super::super::random::Digest;

/// The most slots that a map may have for them to be printed individually.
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
    },
    Answer {
        of: u64,
        call: CallId,
        answer: CallAnswer,
    },
    /// The first message of a stream.
    Hello(Hello),
    /// A stream message from the session to the server.
    Up(ToServer),
    /// A stream message from the server to the session.
    Down(FromServer),
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Peer(message) => peer(message, f),
            Self::Greeting(_, at) => write!(f, "greeting from {at}"),
            Self::Call { of, call, asked } => write!(f, "call {of:x}/{} {asked:?}", call.0),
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
    for place in &known.slots {
        let (slot, epoch, serves) = (place.slot.number(), place.epoch.0, place.serving);
        let server = place.master.as_ref().map_or(0, |master| master.server.0);
        write!(f, " ({slot} {epoch} {:?} {server} {serves})", place.origin)?;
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
