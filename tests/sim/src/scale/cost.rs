//! The cost model of the simulated cluster: every number that the results depend on, with its source.
//!
//! Processor times are for one core of the machine in docs/performance.md. There, client and server together spend
//! 40.2 µs on a lock and unlock pair if 64 clients send one operation at a time (`dlm bench waited`: 0.402 s for
//! 10,000), and 3.3 µs if many share a frame (`pipelined`: 0.033 s). The model charges each end half, as that page
//! finds for `conc`. A pair is four messages at each end, and in `waited` four frames.
//!
//! An idle process also pays for being woken. The model omits that cost, because it arises only if there is time to
//! spare.

use dlm_core::link::{FromServer, ToServer};

use super::frame::{Frame, Message};

/// A frame, at each end: system calls, the link and the loop. It is a quarter of what `waited` costs an end more than
/// `pipelined`.
pub const FRAME_NS: u64 = 4_600;

/// A message in a frame: its encoding, and keeping it until it is acknowledged. It is a quarter of what `pipelined`
/// costs an end, without the lock table.
pub const MESSAGE_NS: u64 = 350;

/// An operation in the lock table: half of a pair of 236 ns (docs/performance.md, "The lock table").
pub const TABLE_NS: u64 = 118;

/// A lock claimed after the loss of its master, at each end: two processors that ran both ends reclaimed 33,195 locks
/// in 95 ms (docs/performance.md, "Failover").
pub const CLAIM_NS: u64 = 2_900;

/// A slot in a slot map, at each end: `scale --costs` measures it.
pub const PLACE_NS: u64 = 130;

/// A glock that a task takes: `cached` in docs/performance.md does ten million a second.
pub const GLOCK_NS: u64 = 100;

/// A timer check that finds no work. It is nonzero so that time advances.
pub const LOOK_NS: u64 = 500;

/// A synchronous write. Assumed, for an SSD whose cache survives power loss.
pub const DISK_NS: u64 = 500_000;

/// The one-way latency within a rack. Assumed, as is the latency between racks.
pub const WITHIN_RACK_NS: u64 = 50_000;
/// See [`WITHIN_RACK_NS`].
pub const BETWEEN_RACKS_NS: u64 = 100_000;

/// Servers and nodes are assigned to this many racks round-robin.
pub const RACKS: usize = 3;

/// Returns the one-way latency between two hosts.
pub(super) const fn latency_ns(from: usize, to: usize) -> u64 {
    if from % RACKS == to % RACKS {
        WITHIN_RACK_NS
    } else {
        BETWEEN_RACKS_NS
    }
}

/// Returns the processor time that a frame costs at each end.
pub(super) fn frame_ns(frame: &Frame) -> u64 {
    let messages = frame.messages.iter();
    FRAME_NS + messages.map(message_ns).sum::<u64>()
}

fn message_ns(message: &Message) -> u64 {
    MESSAGE_NS
        + match message {
            Message::Up(ToServer::Operation { .. }) => TABLE_NS,
            Message::Up(ToServer::Claims { claims, .. }) => claims.len() as u64 * CLAIM_NS,
            message => message.places() as u64 * PLACE_NS,
        }
}

impl Message {
    /// Returns the number of slot map entries in the message.
    pub(super) fn places(&self) -> usize {
        use dlm_core::call::CallAnswer;
        match self {
            Self::Down(FromServer::Welcome(welcome)) => welcome.map.slots.len(),
            Self::Down(FromServer::Map(map)) | Self::Answer(CallAnswer::Map(map)) => {
                map.slots.len()
            }
            _ => 0,
        }
    }
}
