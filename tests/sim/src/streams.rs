//! The cluster simulator's TCP-like connections, which keep order in each direction. Data sent over a link that a fault
//! has shut waits for the link to open. Each end learns of a break only when the notification gets through.

use std::collections::{BTreeMap, VecDeque};

use dlm_core::Tick;

use crate::{ProcessId, StreamKey};

/// An item in flight on a stream.
#[derive(Clone, Debug)]
pub(crate) enum Packet<M> {
    /// The stream is opened, with its first message.
    Open(M),
    Message(M),
    /// The sender closed the stream or does not know it.
    Close,
}

/// One direction of a stream.
#[derive(Clone, Debug)]
struct Half<M> {
    /// Packets in flight, oldest first, each with its earliest arrival time.
    in_flight: VecDeque<(Tick, Packet<M>)>,
    /// When the newest of them arrives, unless the link is shut.
    last: Tick,
}

impl<M> Default for Half<M> {
    fn default() -> Self {
        let (in_flight, last) = (VecDeque::new(), Tick(0));
        Self { in_flight, last }
    }
}

/// A stream with its packets in flight.
#[derive(Clone, Debug)]
struct Stream<M> {
    acceptor: ProcessId,
    from_opener: Half<M>,
    to_opener: Half<M>,
}

/// All streams that are open or still have packets in flight.
#[derive(Clone, Debug)]
pub(crate) struct Streams<M> {
    streams: BTreeMap<StreamKey, Stream<M>>,
}

impl<M> Streams<M> {
    pub(crate) const fn new() -> Self {
        let streams = BTreeMap::new();
        Self { streams }
    }

    pub(crate) fn open(&mut self, key: StreamKey, acceptor: ProcessId) {
        let stream = Stream {
            acceptor,
            from_opener: Half::default(),
            to_opener: Half::default(),
        };
        let before = self.streams.insert(key, stream);
        assert!(before.is_none(), "{key:?} is opened once");
    }

    /// Returns the process at the other end, or `None` if the stream is unknown.
    pub(crate) fn other_end(&self, key: StreamKey, of: ProcessId) -> Option<ProcessId> {
        let stream = self.streams.get(&key)?;
        Some(if of == key.opener {
            stream.acceptor
        } else {
            key.opener
        })
    }

    /// Queues a packet from `from`, and returns its earliest arrival time, which is never before that of earlier
    /// packets.
    pub(crate) fn put(
        &mut self,
        key: StreamKey,
        from: ProcessId,
        arrives: Tick,
        packet: Packet<M>,
    ) -> Option<Tick> {
        let half = self.half(key, from)?;
        half.last = half.last.max(arrives);
        half.in_flight.push_back((half.last, packet));
        Some(half.last)
    }

    /// Takes the oldest packet from `from`, if it is due by `now`.
    pub(crate) fn take(&mut self, key: StreamKey, from: ProcessId, now: Tick) -> Option<Packet<M>> {
        let half = self.half(key, from)?;
        let due = half.in_flight.front().is_some_and(|(at, _)| *at <= now);
        let taken = if due {
            half.in_flight.pop_front()
        } else {
            None
        };
        taken.map(|(_, packet)| packet)
    }

    /// Removes a stream once both ends have seen it close, or one of them is gone.
    pub(crate) fn forget(&mut self, key: StreamKey) {
        self.streams.remove(&key);
    }

    /// Drops a stream's packets in both directions.
    pub(crate) fn lose(&mut self, key: StreamKey) {
        if let Some(stream) = self.streams.get_mut(&key) {
            stream.from_opener.in_flight.clear();
            stream.to_opener.in_flight.clear();
        }
    }

    /// Returns a process's streams, each with its other end.
    pub(crate) fn of(&self, process: ProcessId) -> Vec<(StreamKey, ProcessId)> {
        let streams = self.streams.iter();
        let own =
            streams.filter(|(key, stream)| key.opener == process || stream.acceptor == process);
        own.map(|(&key, stream)| {
            let opener = key.opener == process;
            (key, if opener { stream.acceptor } else { key.opener })
        })
        .collect()
    }

    /// Returns whether the stream's `Open` is still in flight.
    pub(crate) fn is_opening(&self, key: StreamKey) -> bool {
        let stream = self.streams.get(&key);
        let first = stream.and_then(|stream| stream.from_opener.in_flight.front());
        matches!(first, Some((_, Packet::Open(_))))
    }

    /// Returns the streams with packets in flight from `from` to `to`.
    pub(crate) fn waiting(&self, from: ProcessId, to: ProcessId) -> Vec<StreamKey> {
        let streams = self.streams.iter();
        let waiting = streams.filter_map(|(&key, stream)| {
            let half = match (key.opener, stream.acceptor) {
                (opener, acceptor) if (opener, acceptor) == (from, to) => &stream.from_opener,
                (opener, acceptor) if (opener, acceptor) == (to, from) => &stream.to_opener,
                _ => return None,
            };
            (!half.in_flight.is_empty()).then_some(key)
        });
        waiting.collect()
    }

    fn half(&mut self, key: StreamKey, from: ProcessId) -> Option<&mut Half<M>> {
        let stream = self.streams.get_mut(&key)?;
        let from_opener = from == key.opener;
        Some(if from_opener {
            &mut stream.from_opener
        } else {
            &mut stream.to_opener
        })
    }
}
