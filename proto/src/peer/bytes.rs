//! Upper bounds on the protobuf size of messages between lock servers, in bytes. A sender uses them to fill a batch of
//! messages without encoding them first. A *slot* is a shard of the resources. If it moves to another server, a copy of
//! its lock table (`image`) is sent, together with a cache of the replies that sessions may have missed (`ledger`).
//!
//! A number takes up to ten bytes, or five if it has 32 bits, and its tag takes one. The constants here are larger than
//! necessary, and a test checks them against encoded messages.

use dlm_core::ValueBlock;
use dlm_core::call::CallAnswer;
use dlm_core::link::{Done, Event};
use dlm_core::peer::{HandedLedger, HandedSession, PeerMessage, Proposal};
use dlm_core::recovery::{ImageChunk, ImageEntry, ImageStart};

/// The tags and lengths around a message and its parts, and a few numbers.
const OVERHEAD: usize = 96;

/// A client's call that a server relays to the leader: a session's or lockspace's name, nonces and options.
const CALL: usize = 256;

/// A proposal to the leader. The largest fixed-size proposal announces a server's start, with its two addresses.
const PROPOSAL: usize = 640;

/// The fixed part of the reply to a call: at most the leader's address, or a refusal.
const ANSWER: usize = 320;

/// A request to replay a dead session's journal: the session's name, and two numbers.
const REPLAY: usize = 96;

/// A slot map entry, including its master.
const MAP_ENTRY: usize = 384;

/// The number of a slot, and an epoch.
const SLOT: usize = 24;

/// A lock without its value.
const LOCK: usize = 144;

/// A resource without its name and value.
const RESOURCE: usize = 96;

/// An event and its operation id, without a value.
const EVENT: usize = 128;

pub(super) fn of_message(message: &PeerMessage) -> usize {
    OVERHEAD
        + match message {
            PeerMessage::Raft(bytes) => bytes.len(),
            PeerMessage::Renew { .. }
            | PeerMessage::Renewed { .. }
            | PeerMessage::ImageWanted { .. } => 0,
            PeerMessage::Relay { .. } => CALL,
            PeerMessage::Relayed { answer, .. } => of_answer(answer),
            PeerMessage::Propose(proposal) => of_proposal(proposal),
            PeerMessage::Image { chunk, ledger, .. } => {
                of_chunk(chunk) + ledger.as_ref().map_or(0, of_ledger)
            }
        }
}

fn of_answer(answer: &CallAnswer) -> usize {
    match answer {
        CallAnswer::Alive { replays, .. } => ANSWER + replays.len() * REPLAY,
        CallAnswer::Opened { replays, .. } => CALL + replays.len() * 16,
        CallAnswer::Map(map) => map.slots.len() * MAP_ENTRY,
        _ => ANSWER,
    }
}

fn of_proposal(proposal: &Proposal) -> usize {
    match proposal {
        Proposal::Serving { slots, .. } => slots.len() * SLOT,
        _ => PROPOSAL,
    }
}

fn of_chunk(chunk: &ImageChunk) -> usize {
    let entries = chunk.entries.iter().map(of_entry).sum::<usize>();
    entries + chunk.start.as_ref().map_or(0, of_start)
}

fn of_start(start: &ImageStart) -> usize {
    let streams = start.streams.iter().map(|part| OVERHEAD + part.bytes.len());
    let unknown = start.unknown.iter();
    let unknown = unknown.map(|(_, lockspaces)| OVERHEAD + lockspaces.len() * 8);
    streams.sum::<usize>() + unknown.sum::<usize>()
}

fn of_entry(entry: &ImageEntry) -> usize {
    match entry {
        ImageEntry::Resource(image) => {
            let value = image.value.as_ref();
            let value = value.map_or(0, |(_, value)| value.as_bytes().len());
            RESOURCE + image.name.as_bytes().len() + value
        }
        ImageEntry::Lock(image) => LOCK + of_value(image.unstored.as_ref()),
        ImageEntry::Order(..) => RESOURCE,
        ImageEntry::Remnant(_, name, _) => RESOURCE + name.as_bytes().len(),
    }
}

fn of_value(value: Option<&ValueBlock>) -> usize {
    value.map_or(0, |value| value.as_bytes().len())
}

fn of_ledger(ledger: &HandedLedger) -> usize {
    ledger.sessions.iter().map(of_session).sum()
}

fn of_session(part: &HandedSession) -> usize {
    let answered = part.answered.iter().map(|(_, event)| of_event(event));
    let notices = part.notices.iter().map(of_event);
    OVERHEAD + answered.chain(notices).sum::<usize>() + part.waiting.len() * EVENT
}

fn of_event(event: &Event) -> usize {
    let value = match event {
        Event::Done(Done { value, .. }) => of_value(value.as_ref().map(|(_, value)| value)),
        _ => 0,
    };
    EVENT + value
}
