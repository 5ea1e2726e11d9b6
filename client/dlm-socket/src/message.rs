//! The messages between a program that uses libdlm and `dlm agent`, the daemon that holds the locks of this host's
//! programs. They are protocol buffers: never reuse a tag. A *handle* is an open lockspace, with a pipe for its events.

use prost::{Enumeration, Message};

use crate::EVENT_BYTES;

/// The operation of a call. Each variant names the fields of [`Call`] that it uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Kind {
    /// Does nothing.
    Ping = 0,
    /// Joins the lockspace `name` for the host, with the permissions `mode`, and opens it.
    Create = 1,
    /// Opens the lockspace `name`, which the host has joined.
    Open = 2,
    /// Undoes one `Create` of `name`. The last `Release` makes the host leave the lockspace.
    Release = 3,
    /// Waits until the locks of `handle` are gone, if no process has its pipe open.
    Close = 4,
    /// Requests `name` in `mode`, adopts it, or converts `lock`, as `flags` say.
    Lock = 5,
    /// Releases `lock`, or cancels its wait.
    Unlock = 6,
    /// Ends the wait of `lock` with EDEADLK.
    BreakDeadlock = 7,
    /// Releases the orphans of `process`, or all if that is 0.
    Purge = 8,
    /// Returns the agent's session id (0 if it has none) in the reply's `handle`, and the host's lockspace with the
    /// index `lock`, if there is one.
    Describe = 9,
}

/// Addresses in the calling program. The agent returns them in events, and never reads them.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Addresses {
    #[prost(uint64, tag = "1")]
    pub status_block: u64,
    #[prost(uint64, tag = "2")]
    pub completion: u64,
    #[prost(uint64, tag = "3")]
    pub completion_argument: u64,
    #[prost(uint64, tag = "4")]
    pub blocking: u64,
    #[prost(uint64, tag = "5")]
    pub blocking_argument: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Call {
    /// Random, and the same if the call is repeated.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    #[prost(enumeration = "Kind", tag = "2")]
    pub kind: i32,
    #[prost(uint64, tag = "3")]
    pub handle: u64,
    /// Proves that the caller has opened `handle`.
    #[prost(fixed64, tag = "4")]
    pub secret: u64,
    #[prost(bytes = "vec", tag = "5")]
    pub name: Vec<u8>,
    #[prost(uint32, tag = "6")]
    pub mode: u32,
    #[prost(uint32, tag = "7")]
    pub flags: u32,
    #[prost(uint32, tag = "8")]
    pub lock: u32,
    #[prost(bytes = "vec", optional, tag = "9")]
    pub value: Option<Vec<u8>>,
    #[prost(message, required, tag = "10")]
    pub addresses: Addresses,
    /// The completion comes in a second reply instead of an event.
    #[prost(bool, tag = "11")]
    pub waits: bool,
    /// With the flag TIMEOUT, how long the lock may wait. 0 is no limit.
    #[prost(uint64, tag = "12")]
    pub timeout_ms: u64,
    #[prost(uint32, tag = "13")]
    pub process: u32,
}

impl Call {
    #[must_use]
    pub fn of(kind: Kind) -> Self {
        Self {
            kind: kind.into(),
            ..Self::default()
        }
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Reply {
    /// 0 if the call was accepted.
    #[prost(int32, tag = "1")]
    pub errno: i32,
    /// An opened lockspace. Its pipe comes with the reply.
    #[prost(uint64, tag = "2")]
    pub handle: u64,
    #[prost(fixed64, tag = "3")]
    pub secret: u64,
    #[prost(uint32, tag = "4")]
    pub lock: u32,
    #[prost(message, optional, tag = "5")]
    pub completion: Option<Event>,
    #[prost(message, optional, tag = "6")]
    pub lockspace: Option<Description>,
}

/// A lockspace that the host has joined.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Description {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(bool, tag = "2")]
    pub is_fenced: bool,
    /// Whether its locks were lost with a session.
    #[prost(bool, tag = "3")]
    pub is_lost: bool,
    #[prost(uint64, tag = "4")]
    pub handles: u64,
    /// The number of locks, including orphans.
    #[prost(uint64, tag = "5")]
    pub locks: u64,
    #[prost(uint64, tag = "6")]
    pub orphans: u64,
}

/// A completion, or a blocking callback.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Event {
    /// Increases with each event that this host's agent sends.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// An agent that was killed may have sent this event already.
    #[prost(bool, tag = "2")]
    pub repeated: bool,
    /// The mode that the lock blocks, in a blocking callback.
    #[prost(uint32, optional, tag = "3")]
    pub blocked_mode: Option<u32>,
    #[prost(uint64, tag = "4")]
    pub callback: u64,
    #[prost(uint64, tag = "5")]
    pub argument: u64,
    #[prost(uint64, tag = "6")]
    pub status_block: u64,
    #[prost(uint32, tag = "7")]
    pub lock: u32,
    /// 0, an errno, [`crate::ECANCEL`] or [`crate::EUNLOCK`].
    #[prost(int32, tag = "8")]
    pub status: i32,
    #[prost(uint32, tag = "9")]
    pub flags: u32,
    /// The lock value block, to be copied into the program's buffer.
    #[prost(bytes = "vec", optional, tag = "10")]
    pub value: Option<Vec<u8>>,
    /// The grant's fencing token.
    #[prost(uint64, tag = "11")]
    pub token: u64,
}

impl Event {
    /// Encodes the event as a fixed-size record for a pipe.
    ///
    /// # Panics
    /// If its value is longer than [`crate::VALUE_BYTES`].
    #[must_use]
    pub fn record(&self) -> [u8; EVENT_BYTES] {
        let mut record = [0; EVENT_BYTES];
        let written = self.encode_length_delimited(&mut &mut record[..]);
        written.expect("an event fits its record");
        record
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_event_fits_its_record() {
        let event = Event {
            sequence: u64::MAX,
            repeated: true,
            blocked_mode: Some(5),
            callback: u64::MAX,
            argument: u64::MAX,
            status_block: u64::MAX,
            lock: u32::MAX,
            status: crate::EUNLOCK,
            flags: 7,
            value: Some(vec![1; crate::VALUE_BYTES]),
            token: u64::MAX,
        };
        let read = Event::decode_length_delimited(&event.record()[..]);
        assert_eq!(read, Ok(event));
    }
}
