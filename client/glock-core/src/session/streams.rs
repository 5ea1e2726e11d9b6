//! A client session's stream to one lock server. It is reopened whenever it breaks, and no message is lost or applied
//! twice. The session's *messages* and the server's *events* are numbered. On opening, the session's *hello* and the
//! server's *welcome* each name the last number that was received.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use dlm_core::cluster::Endpoint;
use dlm_core::{Incarnation, LogIndex, SlotId, Tick};

use super::detour::Detour;
use super::event::{Action, StreamId, Tag};
use super::link::{ToServer, Welcome};

/// A new client process can *resume* the session of an earlier process. To avoid reusing a stream or operation id, the
/// new process starts these ids at its own number (`SavedSession::run`), shifted left by this many bits.
pub(super) const RUN_SHIFT: u32 = 40;

/// Events are acknowledged in batches, at most this long after they arrive. The server keeps them until then.
pub(super) const ACKNOWLEDGE_US_MAX: u64 = 50_000;

/// This many events are acknowledged without further delay.
pub(super) const ACKNOWLEDGE_EVENTS_MAX: u64 = 64;

/// Once this many events are unacknowledged, the acknowledgement is piggybacked on any other message. A separate frame
/// would cost both ends as much as a request.
const ACKNOWLEDGE_PIGGYBACK_MIN: u64 = 8;

/// The session's state for one server, which outlives single streams.
#[derive(Clone, Debug)]
pub(super) struct Stream {
    pub(super) endpoint: Endpoint,
    pub(super) detour: Detour,
    /// The newest server process that the slot map has named.
    pub(super) listed: Incarnation,
    /// The server process that last sent a welcome. The fields below refer to it.
    pub(super) incarnation: Option<Incarnation>,
    pub(super) state: State,
    /// Failures in a row.
    pub(super) failed: u32,
    /// The number of the last message.
    pub(super) number: u64,
    /// The sent messages that the server may not have received. They are resent after a reconnection.
    pub(super) unanswered: VecDeque<ToServer>,
    /// The sequence number of the last event.
    pub(super) after: u64,
    pub(super) acknowledged: u64,
    acknowledge_at: Option<Tick>,
    /// The newest slot map that the server is known to have.
    pub(super) map_index: LogIndex,
    /// Slots (shards) for which the session has reported its locks to this new master, and awaits the confirmation.
    pub(super) claiming: BTreeSet<SlotId>,
    /// Whether an earlier process of this resumed session may have received events from this server process. The first
    /// event that arrives here may then follow a gap.
    is_resumed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Closed. If the stream is needed, it is reopened at `due`.
    Down {
        due: Tick,
    },
    Opening {
        stream: StreamId,
        since: Tick,
    },
    Open {
        stream: StreamId,
    },
}

/// The server's message numbers disagree with the session's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Miscounted;

/// The result of checking an event's sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sequence {
    New,
    Repeated,
    Gap,
}

impl Stream {
    pub(super) fn new(endpoint: Endpoint, now: Tick) -> Self {
        Self {
            endpoint,
            detour: Detour::default(),
            listed: Incarnation(0),
            incarnation: None,
            state: State::Down { due: now },
            failed: 0,
            number: 0,
            unanswered: VecDeque::new(),
            after: 0,
            acknowledged: 0,
            acknowledge_at: None,
            map_index: LogIndex(0),
            claiming: BTreeSet::new(),
            is_resumed: false,
        }
    }

    pub(super) const fn id(&self) -> Option<StreamId> {
        match self.state {
            State::Down { .. } => None,
            State::Opening { stream, .. } | State::Open { stream } => Some(stream),
        }
    }

    /// Returns whether the stream to this process is open and the process has applied log entry `since`.
    #[inline]
    pub(super) fn reaches(&self, incarnation: Incarnation, since: LogIndex) -> bool {
        matches!(self.state, State::Open { .. })
            && self.incarnation == Some(incarnation)
            && self.map_index >= since
    }

    /// Handles the server's welcome and resends the messages that it lacks.
    pub(super) fn welcome<T: Tag>(
        &mut self,
        stream: StreamId,
        welcome: &Welcome,
        out: &mut Vec<Action<T>>,
    ) -> Result<(), Miscounted> {
        if self.incarnation != Some(welcome.incarnation) {
            // A new server process knows nothing of the messages to the previous one. But the first server process that
            // a resumed session meets may have received messages from the session's earlier process.
            let is_resumed = self.incarnation.is_none() && stream.0 >> RUN_SHIFT > 0;
            *self = Self {
                incarnation: Some(welcome.incarnation),
                number: if is_resumed { welcome.last_number } else { 0 },
                is_resumed,
                detour: core::mem::take(&mut self.detour),
                listed: self.listed,
                ..Self::new(self.endpoint.clone(), Tick(0))
            };
        }
        if welcome.last_number > self.number {
            return Err(Miscounted);
        }
        self.answered(welcome.last_number);
        let next = self.unanswered.front().and_then(number_of);
        if next.is_some_and(|next| next != welcome.last_number + 1)
            || (next.is_none() && welcome.last_number != self.number)
        {
            return Err(Miscounted);
        }
        self.state = State::Open { stream };
        self.failed = 0;
        self.map_index = self.map_index.max(welcome.map.index);
        let resent = self.unanswered.iter().cloned();
        out.extend(resent.map(|message| Action::Send { stream, message }));
        // The hello has acknowledged these events.
        self.acknowledged = self.after;
        self.acknowledge_at = None;
        Ok(())
    }

    /// Sends a numbered message. Only on an open stream.
    pub(super) fn send<T: Tag>(
        &mut self,
        message: impl FnOnce(u64) -> ToServer,
        out: &mut Vec<Action<T>>,
    ) {
        if let State::Open { stream } = self.state {
            self.number += 1;
            let message = message(self.number);
            self.unanswered.push_back(message.clone());
            out.push(Action::Send { stream, message });
            if self.after - self.acknowledged >= ACKNOWLEDGE_PIGGYBACK_MIN {
                self.acknowledge_now(stream, out);
            }
        }
    }

    /// Forgets the messages up to `number`, which the server has received.
    pub(super) fn answered(&mut self, number: u64) {
        while let Some(first) = self.unanswered.front() {
            if number_of(first).is_some_and(|first| first > number) {
                break;
            }
            self.unanswered.pop_front();
        }
    }

    /// Notes that the server has received the message that `is_match` selects, and drops it and all earlier ones from
    /// `unanswered`. If its `number` is known, it is found by index: otherwise each late reply would scan the queue.
    pub(super) fn confirm_receipt(
        &mut self,
        number: Option<u64>,
        is_match: impl Fn(&ToServer) -> bool,
    ) {
        let first = self.number + 1 - self.unanswered.len() as u64;
        let index = match number {
            Some(number) => {
                let index = number.checked_sub(first).map(|index| index as usize);
                index.filter(|&index| self.unanswered.get(index).is_some_and(is_match))
            }
            None => self.unanswered.iter().position(is_match),
        };
        if let Some(index) = index {
            // Usually `index` is 0.
            for _ in 0..=index {
                self.unanswered.pop_front();
            }
        }
    }

    /// Checks and records an event's sequence number.
    #[inline]
    pub(super) fn event(&mut self, now: Tick, sequence: u64) -> Sequence {
        if sequence <= self.after {
            return Sequence::Repeated;
        }
        if sequence > self.after + 1 {
            if !self.is_resumed || self.after > 0 {
                return Sequence::Gap;
            }
            self.acknowledged = sequence - 1;
        }
        self.after = sequence;
        if self.acknowledge_at.is_none() {
            self.acknowledge_at = Some(now.plus(ACKNOWLEDGE_US_MAX));
        }
        Sequence::New
    }

    /// Makes the acknowledgement due.
    pub(super) const fn hurry(&mut self, now: Tick) {
        self.acknowledge_at = Some(now);
    }

    /// Acknowledges events if that is due.
    pub(super) fn acknowledge<T: Tag>(&mut self, now: Tick, out: &mut Vec<Action<T>>) {
        let State::Open { stream } = self.state else {
            return;
        };
        let many = self.after - self.acknowledged >= ACKNOWLEDGE_EVENTS_MAX;
        if self.acknowledge_at.is_some_and(|at| at <= now) || many {
            self.acknowledge_now(stream, out);
        }
    }

    fn acknowledge_now<T: Tag>(&mut self, stream: StreamId, out: &mut Vec<Action<T>>) {
        self.acknowledge_at = None;
        self.acknowledged = self.after;
        let sequence = self.after;
        let message = ToServer::Acknowledge { sequence };
        out.push(Action::Send { stream, message });
    }

    /// Marks the stream as closed until `due`.
    pub(super) fn down(&mut self, due: Tick) {
        self.state = State::Down { due };
        self.failed = self.failed.saturating_add(1);
    }

    /// Returns the timeout for opening the stream. It grows after failures, because otherwise thousands of sessions
    /// would keep an overloaded server busy with sending welcomes that arrive too late.
    pub(super) fn open_timeout_us(&self, call_us_max: u64) -> u64 {
        call_us_max.saturating_mul(self.failed.clamp(1, 3).into())
    }

    /// Returns when opening times out or an acknowledgement is due.
    pub(super) fn wake_at(&self, call_us_max: u64) -> Option<Tick> {
        match self.state {
            State::Down { .. } => None,
            State::Opening { since, .. } => Some(since.plus(self.open_timeout_us(call_us_max))),
            State::Open { .. } => self.acknowledge_at,
        }
    }
}

pub(super) const fn number_of(message: &ToServer) -> Option<u64> {
    match *message {
        ToServer::Operation { number, .. }
        | ToServer::Everywhere { number, .. }
        | ToServer::Claims { number, .. }
        | ToServer::Unreadable { number, .. } => Some(number),
        ToServer::Hello(_) | ToServer::Acknowledge { .. } => None,
    }
}
