//! Frames, messages, and the categories by which messages are counted.

use dlm_core::call::{Call, CallAnswer};
use dlm_core::link::{FromServer, Hello, ToServer};
use dlm_server::machine::PeerMessage;

#[derive(Clone, Debug)]
pub(super) enum Message {
    /// Between servers.
    Peer(PeerMessage),
    /// A session calls a server.
    Call(Call),
    Answer(CallAnswer),
    /// A stream begins.
    Hello(Hello),
    /// Over a stream, from its session.
    Up(ToServer),
    /// Over a stream, to its session.
    Down(FromServer),
    /// The stream is over.
    Close,
}

/// The connection that carries a frame. Calls and streams are identified by the client's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Way {
    /// The connection of two servers.
    Peers,
    Call(u64),
    /// A session's stream.
    Stream(u64),
}

/// Messages that go together.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    pub(super) from: usize,
    pub(super) way: Way,
    pub(super) messages: Vec<Message>,
}

/// An output of a server or client.
#[derive(Debug)]
pub(super) enum Said {
    /// Sends a message, in one frame with the others that take the same connection in this turn.
    Send {
        to: usize,
        way: Way,
        message: Message,
    },
    /// Writes to the disk, up to write `number`. With `sync`, the write must be durable.
    Write { number: u64, sync: bool },
}

/// A message's category.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum About {
    /// Locks: operations, answers, blocking callbacks.
    Locks,
    /// Acknowledgements of a server's messages: a few per second on each active stream.
    Acknowledged,
    /// Sessions' keepalives, and the answers.
    KeepAlives,
    /// Slot maps, requested or pushed, and requests for them.
    Map,
    /// Claims after the loss of a master.
    Claims,
    /// Servers' leases and log proposals.
    Servers,
    /// Raft messages.
    Raft,
    /// Setup and teardown.
    Other,
}

impl About {
    pub const ALL: [Self; 8] = [
        Self::Locks,
        Self::Acknowledged,
        Self::KeepAlives,
        Self::Map,
        Self::Claims,
        Self::Servers,
        Self::Raft,
        Self::Other,
    ];
}

impl Message {
    pub(super) const fn about(&self) -> About {
        use dlm_core::link::Event;
        match self {
            Self::Peer(PeerMessage::Raft(_)) => About::Raft,
            Self::Peer(PeerMessage::Relay { .. } | PeerMessage::Relayed { .. })
            | Self::Call(Call::KeepAlive { .. })
            | Self::Answer(CallAnswer::Alive { .. }) => About::KeepAlives,
            Self::Peer(_) => About::Servers,
            Self::Call(Call::Map)
            | Self::Answer(CallAnswer::Map(_))
            | Self::Down(FromServer::Map(_)) => About::Map,
            Self::Up(ToServer::Acknowledge { .. }) => About::Acknowledged,
            Self::Up(ToServer::Claims { .. })
            | Self::Down(FromServer::Event {
                event: Event::ClaimsTaken { .. },
                ..
            }) => About::Claims,
            Self::Up(_) | Self::Down(FromServer::Event { .. }) => About::Locks,
            _ => About::Other,
        }
    }
}
