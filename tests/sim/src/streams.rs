//! The cluster simulator's TCP-like connections, which keep order in each direction. Data sent over a link that a fault
//! has shut waits for the link to open. Each end learns of a break only when the notification gets through.

use std::collections::{BTreeMap, VecDeque};

use dlm_core::Tick;

use crate::{ProcessId, StreamKey};

/// An item in flight on a stream.
#[derive(Clone, Debug)]
pub(crate) enum Parcel<M> {
    /// The stream is opened, with its first message.
    Open(M),
    Message(M),
    /// The sender closed the stream or does not know it.
    Close,
}

/// One direction of a stream.
#[derive(Clone, Debug)]
struct Way<M> {
    /// Parcels in flight, oldest first, each with its earliest arrival time.
    under_way: VecDeque<(Tick, Parcel<M>)>,
    /// When the newest of them arrives, unless the link is shut.
    last: Tick,
}

impl<M> Default for Way<M> {
    fn default() -> Self {
        let (under_way, last) = (VecDeque::new(), Tick(0));
        Self { under_way, last }
    }
}

/// A stream with its parcels in flight.
#[derive(Clone, Debug)]
struct Stream<M> {
    acceptor: ProcessId,
    forth: Way<M>,
    back: Way<M>,
}

/// All streams that are open or still have parcels in flight.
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
            forth: Way::default(),
            back: Way::default(),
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

    /// Queues a parcel from `from`, and returns its earliest arrival time, which is never before that of earlier
    /// parcels.
    pub(crate) fn put(
        &mut self,
        key: StreamKey,
        from: ProcessId,
        arrives: Tick,
        parcel: Parcel<M>,
    ) -> Option<Tick> {
        let way = self.way(key, from)?;
        way.last = way.last.max(arrives);
        way.under_way.push_back((way.last, parcel));
        Some(way.last)
    }

    /// Takes the oldest parcel from `from`, if it is due by `now`.
    pub(crate) fn take(&mut self, key: StreamKey, from: ProcessId, now: Tick) -> Option<Parcel<M>> {
        let way = self.way(key, from)?;
        let due = way.under_way.front().is_some_and(|(at, _)| *at <= now);
        let taken = if due { way.under_way.pop_front() } else { None };
        taken.map(|(_, parcel)| parcel)
    }

    /// Removes a stream once both ends have seen it close, or one of them is gone.
    pub(crate) fn forget(&mut self, key: StreamKey) {
        self.streams.remove(&key);
    }

    /// Drops a stream's parcels in both directions.
    pub(crate) fn lose(&mut self, key: StreamKey) {
        if let Some(stream) = self.streams.get_mut(&key) {
            stream.forth.under_way.clear();
            stream.back.under_way.clear();
        }
    }

    /// Returns a process's streams, each with its other end.
    pub(crate) fn of(&self, process: ProcessId) -> Vec<(StreamKey, ProcessId)> {
        let streams = self.streams.iter();
        let mine =
            streams.filter(|(key, stream)| key.opener == process || stream.acceptor == process);
        mine.map(|(&key, stream)| {
            let opener = key.opener == process;
            (key, if opener { stream.acceptor } else { key.opener })
        })
        .collect()
    }

    /// Returns whether the stream's `Open` is still in flight.
    pub(crate) fn is_opening(&self, key: StreamKey) -> bool {
        let stream = self.streams.get(&key);
        let first = stream.and_then(|stream| stream.forth.under_way.front());
        matches!(first, Some((_, Parcel::Open(_))))
    }

    /// Returns the streams with parcels in flight from `from` to `to`.
    pub(crate) fn waiting(&self, from: ProcessId, to: ProcessId) -> Vec<StreamKey> {
        let streams = self.streams.iter();
        let waiting = streams.filter_map(|(&key, stream)| {
            let way = match (key.opener, stream.acceptor) {
                (opener, acceptor) if (opener, acceptor) == (from, to) => &stream.forth,
                (opener, acceptor) if (opener, acceptor) == (to, from) => &stream.back,
                _ => return None,
            };
            (!way.under_way.is_empty()).then_some(key)
        });
        waiting.collect()
    }

    fn way(&mut self, key: StreamKey, from: ProcessId) -> Option<&mut Way<M>> {
        let stream = self.streams.get_mut(&key)?;
        let forth = from == key.opener;
        Some(if forth {
            &mut stream.forth
        } else {
            &mut stream.back
        })
    }
}
