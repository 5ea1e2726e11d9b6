//! A lock server's bookkeeping for the streams over which sessions send operations and receive events.
//!
//! A stream can break at any time, and the session then opens a new one. No operation or event may be lost, repeated or
//! reordered as a result. A session therefore numbers its successive streams with an increasing *generation*, and the
//! server follows these rules:
//!
//! - **A message from an older stream is ignored.** A stream with a newer generation ends the older stream. Messages of
//!   the older stream that are still buffered are recognized by their stream id, and dropped.
//! - **Numbered messages are accepted once and in order**, across all of the session's streams to this process.
//! - Events are kept until they are acknowledged, and are resent on the next stream. Only the oldest
//!   [`EVENTS_KEPT_MAX`] are sent, because one operation can cause a million events, which would overflow the stream's
//!   send queue.
//! - The *slot map* tells a session which server has each slot (a shard of the resources). A change to the map is sent
//!   to a limited number of streams per step, but **always reaches a stream before that stream's next event**.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dlm_core::link::{Event, FromServer, Hello, SlotMap, SlotPlace, StreamRefusal};
use dlm_core::{Epoch, Incarnation, LogIndex, ServerId, SessionId, SlotId, Tick};

use super::config::EVENTS_KEPT_MAX;
use super::message::{Output, StreamId};

/// The slot that an event is about, and the epoch in which it happened.
pub(super) type At = Option<(SlotId, Epoch)>;

/// How many streams are sent a change of the slot map immediately, and then in each tick: about a millisecond of work.
const MAPS_AT_ONCE_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Streams {
    sessions: BTreeMap<SessionId, Link>,
    streams: BTreeMap<StreamId, SessionId>,
    changes: MapChanges,
    /// The next session to get the map's changes, if any stream may still lack them.
    spread_from: Option<SessionId>,
}

/// The changes of the slot map: the log index of the latest one, and for each slot the index and result of its last
/// change. A stream lacks the changes whose index is above its `Link::map_index`.
#[derive(Debug, Default)]
struct MapChanges {
    index: LogIndex,
    slots: BTreeMap<SlotId, (LogIndex, SlotPlace)>,
}

/// A session's state at this process. It outlives the session's streams.
#[derive(Debug, Default)]
struct Link {
    generation: Option<u64>,
    stream: Option<StreamId>,
    /// The number of the last message that was accepted from the session.
    last_number: u64,
    /// The sequence number of the last event for the session.
    sequence: u64,
    /// The unacknowledged events, oldest first, each with its sequence number and its slot. The first `EVENTS_KEPT_MAX`
    /// are the *window*: only they may be sent.
    kept: VecDeque<(u64, At, Event)>,
    /// How many of the session's operations wait for a slot to take them.
    held_back: usize,
    /// The last change of the map that was sent to the stream.
    map_index: LogIndex,
    /// The server that relays `stream`, if any.
    relay: Option<ServerId>,
    /// `stream` and `last_number` at the last call of [`Streams::take_absent`].
    checked: (Option<StreamId>, u64),
    /// When the last message or acknowledgement came.
    heard_at: Option<Tick>,
}

/// The state of a session's connection to this server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamStatus {
    /// Whether the session has a stream to this server now.
    pub connected: bool,
    /// How many of its messages this process has accepted.
    pub taken: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SequenceCheck {
    Next,
    Duplicate,
    /// The stream ends.
    Refused(StreamRefusal),
}

impl Streams {
    /// Opens a stream unless a newer one exists, and resends the unacknowledged events. `ours` identifies this server
    /// process. `welcome` builds the first message from the number of the last message accepted from the session.
    pub(super) fn open(
        &mut self,
        stream: StreamId,
        hello: &Hello,
        ours: Incarnation,
        welcome: impl FnOnce(u64) -> FromServer,
        out: &mut Vec<Output>,
    ) {
        let link = self.sessions.entry(hello.session).or_default();
        if Some(hello.generation) <= link.generation {
            let why = StreamRefusal::OlderGeneration;
            return out.push(Output::StreamEnd { stream, why });
        }
        (link.generation, link.relay) = (Some(hello.generation), None);
        if let Some(older) = link.stream.replace(stream) {
            self.streams.remove(&older);
            out.push(Output::StreamEnd {
                stream: older,
                why: StreamRefusal::OlderGeneration,
            });
        }
        self.streams.insert(stream, hello.session);
        // Sequence numbers from another process mean nothing here.
        if hello.incarnation == Some(ours) {
            link.acknowledge(hello.after);
        }
        link.map_index = self.changes.index;
        let message = welcome(link.last_number);
        out.push(Output::StreamSend { stream, message });
        link.send_from(0, out);
    }

    pub(super) fn status(&self, session: SessionId) -> StreamStatus {
        let link = self.sessions.get(&session);
        link.map_or_else(StreamStatus::default, |link| StreamStatus {
            connected: link.stream.is_some(),
            taken: link.last_number,
        })
    }

    pub(super) fn heard_at(&self, session: SessionId) -> Option<Tick> {
        self.sessions.get(&session)?.heard_at
    }

    /// Records the arrival of a hello or an acknowledgement. [`Self::accept`] records all other messages.
    pub(super) fn hear(&mut self, now: Tick, session: SessionId) {
        if let Some(link) = self.sessions.get_mut(&session) {
            link.heard_at = Some(now);
        }
    }

    pub(super) fn note_relay(&mut self, stream: StreamId, relay: ServerId) {
        if let Some(link) = self
            .session_of(stream)
            .and_then(|it| self.sessions.get_mut(&it))
        {
            link.relay = Some(relay);
        }
    }

    pub(super) fn relayed(&self) -> impl Iterator<Item = (SessionId, ServerId)> {
        let links = self.sessions.iter();
        links.filter_map(|(&session, link)| Some((session, link.stream.and(link.relay)?)))
    }

    /// Returns the sessions that have neither kept a stream open nor had a message accepted since the last call.
    pub(super) fn take_absent(&mut self) -> BTreeSet<SessionId> {
        let absent = self.sessions.iter_mut().filter_map(|(&session, link)| {
            let (stream, number) =
                std::mem::replace(&mut link.checked, (link.stream, link.last_number));
            let is_kept = stream.is_some() && stream == link.stream;
            (!is_kept && number == link.last_number).then_some(session)
        });
        absent.collect()
    }

    /// Returns the session, if this is its newest stream.
    pub(super) fn session_of(&self, stream: StreamId) -> Option<SessionId> {
        self.streams.get(&stream).copied()
    }

    /// Ends a stream with a reason. The session's next stream continues with the same sequence numbers.
    pub(super) fn end(&mut self, stream: StreamId, why: StreamRefusal, out: &mut Vec<Output>) {
        self.closed(stream);
        out.push(Output::StreamEnd { stream, why });
    }

    pub(super) fn closed(&mut self, stream: StreamId) {
        if let Some(session) = self.streams.remove(&stream)
            && let Some(link) = self.sessions.get_mut(&session)
        {
            link.stream = None;
        }
    }

    /// Checks a message's number. Consumes the number if it is the next in sequence and `fits` is set, which means that
    /// the message names the right slot.
    pub(super) fn accept(
        &mut self,
        now: Tick,
        session: SessionId,
        number: u64,
        fits: bool,
    ) -> SequenceCheck {
        let Some(link) = self.sessions.get_mut(&session) else {
            return SequenceCheck::Refused(StreamRefusal::SessionUnknown);
        };
        link.heard_at = Some(now);
        if number <= link.last_number {
            return SequenceCheck::Duplicate;
        }
        if number != link.last_number + 1 {
            return SequenceCheck::Refused(StreamRefusal::Numbers);
        }
        // Limit the memory that a session can use. Waiting work counts too, because each item will become an event. The
        // refusal ends the stream, and the client opens another, whose hello acknowledges events and so makes room.
        if link.kept.len() + link.held_back >= EVENTS_KEPT_MAX {
            return SequenceCheck::Refused(StreamRefusal::Full);
        }
        if fits {
            link.last_number = number;
        }
        SequenceCheck::Next
    }

    /// Increments the count of the session's waiting work if `more` is set, and otherwise decrements it.
    pub(super) fn held_back(&mut self, session: SessionId, more: bool) {
        if let Some(link) = self.sessions.get_mut(&session) {
            link.held_back = if more {
                link.held_back + 1
            } else {
                link.held_back.saturating_sub(1)
            };
        }
    }

    /// Drops the events up to `sequence`, and sends those that then fit the window.
    pub(super) fn acknowledge(&mut self, session: SessionId, sequence: u64, out: &mut Vec<Output>) {
        if let Some(link) = self.sessions.get_mut(&session) {
            let unsent = link.kept.len().saturating_sub(EVENTS_KEPT_MAX);
            link.acknowledge(sequence);
            if unsent > 0 {
                link.send_from(link.kept.len().saturating_sub(unsent), out);
            }
        }
    }

    /// Numbers an event and keeps it until it is acknowledged. Returns whether it was also appended to `out`.
    pub(super) fn tell(
        &mut self,
        session: SessionId,
        slot: At,
        event: Event,
        out: &mut Vec<Output>,
    ) -> bool {
        let link = self.sessions.entry(session).or_default();
        if link.map_index < self.changes.index {
            link.send_map_changes(&self.changes, out);
        }
        link.sequence += 1;
        let sequence = link.sequence;
        link.kept.push_back((sequence, slot, event.clone()));
        if let Some(stream) = link.stream
            && link.kept.len() <= EVENTS_KEPT_MAX
        {
            let message = FromServer::Event {
                sequence,
                slot,
                event,
            };
            out.push(Output::StreamSend { stream, message });
            return true;
        }
        false
    }

    /// Sends a message that needs no acknowledgement, if the session has an open stream.
    pub(super) fn send_unacknowledged(
        &self,
        session: SessionId,
        message: FromServer,
        out: &mut Vec<Output>,
    ) {
        let stream = self.sessions.get(&session).and_then(|link| link.stream);
        out.extend(stream.map(|stream| Output::StreamSend { stream, message }));
    }

    /// Starts to send changed slots to all streams.
    pub(super) fn map_changed(&mut self, map: SlotMap, out: &mut Vec<Output>) {
        self.changes.index = map.index;
        for place in map.slots {
            self.changes.slots.insert(place.slot, (map.index, place));
        }
        if self.spread_from.is_none() {
            self.spread_from = Some(SessionId(0));
            self.spread_map(out);
        }
    }

    /// Returns whether some streams have not been sent the map's changes yet.
    pub(super) const fn spreads_map(&self) -> bool {
        self.spread_from.is_some()
    }

    /// Sends the map's changes to the next streams. It goes round robin, so constant changes starve no stream.
    pub(super) fn spread_map(&mut self, out: &mut Vec<Output>) {
        let Some(from) = self.spread_from.take() else {
            return;
        };
        let full = out.len() + MAPS_AT_ONCE_MAX;
        for part in [from..=SessionId(u64::MAX), SessionId(0)..=from] {
            let links = self.sessions.range_mut(part);
            for (&session, link) in links.filter(|(_, link)| link.map_index < self.changes.index) {
                if out.len() == full {
                    self.spread_from = Some(session);
                    return;
                }
                link.send_map_changes(&self.changes, out);
            }
        }
    }

    /// Returns the unacknowledged events of a slot and epoch.
    pub(super) fn unacknowledged(
        &self,
        at: (SlotId, Epoch),
    ) -> impl Iterator<Item = (SessionId, Event)> {
        self.sessions.iter().flat_map(move |(&session, link)| {
            let kept = link
                .kept
                .iter()
                .filter(move |(_, slot, _)| *slot == Some(at));
            kept.map(move |(_, _, event)| (session, event.clone()))
        })
    }

    pub(super) fn drop_session(
        &mut self,
        session: SessionId,
        why: StreamRefusal,
        out: &mut Vec<Output>,
    ) {
        if let Some(link) = self.sessions.remove(&session)
            && let Some(stream) = link.stream
        {
            self.streams.remove(&stream);
            out.push(Output::StreamEnd { stream, why });
        }
    }

    /// Ends all streams and forgets all sessions, for a new incarnation.
    pub(super) fn drop_all(&mut self, out: &mut Vec<Output>) {
        let why = StreamRefusal::SessionUnknown;
        let streams = std::mem::take(&mut self.streams).into_keys();
        out.extend(streams.map(|stream| Output::StreamEnd { stream, why }));
        self.sessions.clear();
    }
}

impl Link {
    /// Sends the kept events from `first` to the end of the window.
    fn send_from(&self, first: usize, out: &mut Vec<Output>) {
        let Some(stream) = self.stream else { return };
        let events = self.kept.range(first..self.kept.len().min(EVENTS_KEPT_MAX));
        out.extend(events.cloned().map(|(sequence, slot, event)| {
            let message = FromServer::Event {
                sequence,
                slot,
                event,
            };
            Output::StreamSend { stream, message }
        }));
    }

    #[cold]
    fn send_map_changes(&mut self, changes: &MapChanges, out: &mut Vec<Output>) {
        let sent_index = std::mem::replace(&mut self.map_index, changes.index);
        if let Some(stream) = self.stream {
            let new = changes
                .slots
                .values()
                .filter(|(index, _)| *index > sent_index);
            let message = FromServer::Map(SlotMap {
                index: changes.index,
                slots: new.map(|(_, place)| place.clone()).collect(),
            });
            out.push(Output::StreamSend { stream, message });
        }
    }

    fn acknowledge(&mut self, sequence: u64) {
        while self.kept.front().is_some_and(|first| first.0 <= sequence) {
            self.kept.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use dlm_core::cluster::Versions;
    use dlm_core::link::PlaceOrigin;
    use dlm_core::{LockId, Mode};

    use super::*;

    const SESSION: SessionId = SessionId(1);
    const OURS: Incarnation = Incarnation(5);

    fn open(streams: &mut Streams, stream: u64, incarnation: u64, after: u64) -> Vec<Output> {
        let hello = Hello {
            versions: Versions { min: 1, max: 1 },
            session: SESSION,
            nonce: 0,
            generation: stream,
            incarnation: Some(Incarnation(incarnation)),
            after,
        };
        let mut out = Vec::new();
        let welcome = |_| FromServer::Map(SlotMap::default());
        streams.open(StreamId(stream), &hello, OURS, welcome, &mut out);
        out
    }

    fn sequences(out: &[Output]) -> Vec<u64> {
        let events = out.iter().filter_map(|output| match output {
            Output::StreamSend {
                message: FromServer::Event { sequence, .. },
                ..
            } => Some(*sequence),
            _ => None,
        });
        events.collect()
    }

    fn event() -> Event {
        Event::Blocking {
            lock: LockId(1),
            mode: Mode::Ex,
        }
    }

    #[test]
    fn a_newer_stream_ends_the_older_and_an_older_one_has_no_effect() {
        let mut streams = Streams::default();
        open(&mut streams, 2, 5, 0);
        let end = |stream| Output::StreamEnd {
            stream: StreamId(stream),
            why: StreamRefusal::OlderGeneration,
        };
        assert_eq!(open(&mut streams, 1, 5, 0), [end(1)]);
        assert_eq!(open(&mut streams, 3, 5, 0)[0], end(2));
        assert_eq!(streams.session_of(StreamId(2)), None);
        assert_eq!(streams.session_of(StreamId(3)), Some(SESSION));
        // The older stream's end arrives late.
        streams.closed(StreamId(2));
        assert_eq!(streams.session_of(StreamId(3)), Some(SESSION));
    }

    #[test]
    fn events_are_sent_again_until_they_are_acknowledged() {
        let mut streams = Streams::default();
        let mut out = Vec::new();
        for _ in 0..4 {
            streams.tell(SESSION, None, event(), &mut out);
        }
        assert_eq!(out, []);
        assert_eq!(sequences(&open(&mut streams, 1, 5, 0)), [1, 2, 3, 4]);
        streams.acknowledge(SESSION, 1, &mut out);
        // An acknowledgement for another process does not count.
        assert_eq!(sequences(&open(&mut streams, 2, 4, 3)), [2, 3, 4]);
        assert_eq!(sequences(&open(&mut streams, 3, 5, 3)), [4]);
        streams.tell(SESSION, None, event(), &mut out);
        assert_eq!(sequences(&out), [5]);
    }

    #[test]
    fn a_flood_of_events_is_sent_as_it_is_acknowledged() {
        let (mut streams, mut out) = (Streams::default(), Vec::new());
        let window = EVENTS_KEPT_MAX as u64;
        open(&mut streams, 1, 5, 0);
        for _ in 0..window + 10 {
            streams.tell(SESSION, None, event(), &mut out);
        }
        streams.acknowledge(SESSION, 3, &mut out);
        assert!(sequences(&out).into_iter().eq(1..=window + 3));
        let mut out = open(&mut streams, 2, 5, 4);
        assert!(sequences(&out).into_iter().eq(5..=window + 4));
        streams.acknowledge(SESSION, 100, &mut out);
        assert!(sequences(&out).into_iter().eq(5..=window + 10));
    }

    #[test]
    fn a_new_map_is_sent_in_batches_and_precedes_each_streams_next_event() {
        let (mut streams, mut out) = (Streams::default(), Vec::new());
        for number in 0..4096 {
            let link = streams.sessions.entry(SessionId(number)).or_default();
            link.stream = Some(StreamId(number));
        }
        for (index, slot) in (1..=3).map(LogIndex).zip(SlotId::all()) {
            let slots = vec![SlotPlace {
                slot,
                epoch: Epoch(1),
                since: index,
                origin: PlaceOrigin::Lost,
                serving: false,
                master: None,
            }];
            streams.map_changed(SlotMap { index, slots }, &mut out);
        }
        assert_eq!(out.len(), MAPS_AT_ONCE_MAX);
        streams.tell(SessionId(4000), None, event(), &mut out);
        while streams.spread_from.is_some() {
            let before = out.len();
            streams.spread_map(&mut out);
            assert!(out.len() - before <= MAPS_AT_ONCE_MAX);
        }
        let mut received = vec![0; 4096];
        for output in out {
            let Output::StreamSend { stream, message } = output else {
                panic!("{output:?}");
            };
            match message {
                FromServer::Map(map) => received[stream.0 as usize] += map.slots.len(),
                _ => assert_eq!(received[stream.0 as usize], 3),
            }
        }
        assert_eq!(received, [3; 4096]);
    }

    #[test]
    fn sequence_numbers_are_accepted_once_and_without_gaps() {
        let mut streams = Streams::default();
        open(&mut streams, 1, 5, 0);
        // A message that names the wrong slot may be resent with the same number.
        assert_eq!(
            streams.accept(Tick(0), SESSION, 1, false),
            SequenceCheck::Next
        );
        assert_eq!(
            streams.accept(Tick(0), SESSION, 1, true),
            SequenceCheck::Next
        );
        assert_eq!(
            streams.accept(Tick(0), SESSION, 1, true),
            SequenceCheck::Duplicate
        );
        let gap = SequenceCheck::Refused(StreamRefusal::Numbers);
        assert_eq!(streams.accept(Tick(0), SESSION, 3, true), gap);
        open(&mut streams, 2, 5, 0);
        assert_eq!(
            streams.accept(Tick(0), SESSION, 1, true),
            SequenceCheck::Duplicate
        );
        assert_eq!(
            streams.accept(Tick(0), SESSION, 2, true),
            SequenceCheck::Next
        );
    }

    #[test]
    fn a_stream_with_too_many_unacknowledged_events_is_refused() {
        let mut streams = Streams::default();
        open(&mut streams, 1, 5, 0);
        let mut out = Vec::new();
        for _ in 0..EVENTS_KEPT_MAX {
            streams.tell(SESSION, None, event(), &mut out);
        }
        let full = SequenceCheck::Refused(StreamRefusal::Full);
        assert_eq!(streams.accept(Tick(0), SESSION, 1, true), full);
        open(&mut streams, 2, 5, 1);
        assert_eq!(
            streams.accept(Tick(0), SESSION, 1, true),
            SequenceCheck::Next
        );
    }
}
