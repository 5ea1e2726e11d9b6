//! Manages a client session's streams to all masters, and handles the messages that arrive on them.
//!
//! Resources are sharded into *slots*, and each slot has one lock server as its master. The slot's *epoch* increases
//! when the slot gets a new master. If a master fails, the session reports its locks to the new master in *claims*. An
//! *incarnation* identifies one run of a server's process, so that the session can detect a restart.

use alloc::vec::Vec;

use dlm_core::cluster::Endpoint;
use dlm_core::{Epoch, ServerId, SlotId, Tick};

use super::call::{Call, CallId};
use super::calls::Job;
use super::event::{Action, Loss, StreamId, Tag};
use super::link::{Event, FromServer, Hello, SlotMap, StreamRefusal, ToServer, Welcome};
use super::streams::{Sequence, State, Stream};
use super::{Ops, SessionMachine, SessionPhase};

impl<T: Tag> SessionMachine<T> {
    fn server_of(&self, stream: StreamId) -> Option<ServerId> {
        let mut streams = self.streams.iter();
        let found = streams.find(|(_, state)| state.id() == Some(stream));
        found.map(|(&server, _)| server)
    }

    /// Handles a message, unless a newer stream to that server has replaced its stream.
    pub(super) fn received(
        &mut self,
        now: Tick,
        stream: StreamId,
        message: FromServer,
        out: &mut Vec<Action<T>>,
    ) {
        let Some(server) = self.server_of(stream) else {
            return;
        };
        match message {
            FromServer::Welcome(welcome) => self.welcome(now, server, stream, welcome, out),
            FromServer::Event {
                sequence,
                slot,
                event,
            } => self.event(now, server, sequence, slot, event, out),
            FromServer::Map(map) => {
                if let Some(stream) = self.streams.get_mut(&server) {
                    stream.map_index = stream.map_index.max(map.index);
                }
                self.take_map(now, map, out);
            }
            FromServer::KeepAliveWanted => self.keep_alive_soon(now),
            FromServer::Refused { why } => match why {
                StreamRefusal::SessionDead => self.lose(Loss::Dead, out),
                StreamRefusal::SessionUnknown
                | StreamRefusal::OlderGeneration
                | StreamRefusal::Numbers
                | StreamRefusal::Version
                | StreamRefusal::Full
                | StreamRefusal::OtherSlot => self.break_stream(now, server, out),
            },
        }
    }

    /// Handles the server's first message on a new stream, which names the last message that the server has received.
    fn welcome(
        &mut self,
        now: Tick,
        server: ServerId,
        id: StreamId,
        welcome: Welcome,
        out: &mut Vec<Action<T>>,
    ) {
        let Some(stream) = self.streams.get_mut(&server) else {
            return;
        };
        let opening = matches!(stream.state, State::Opening { .. });
        let older = stream
            .incarnation
            .is_some_and(|known| known > welcome.incarnation);
        if !opening || older {
            self.break_stream(now, server, out);
            return;
        }
        let is_same_process = stream.incarnation == Some(welcome.incarnation);
        let resumed = stream.welcome(id, &welcome, out);
        if !is_same_process {
            self.forget_bulk_sent_to(server);
        }
        match resumed {
            Ok(()) => self.take_map(now, welcome.map, out),
            Err(_) => self.lose(Loss::Numbers, out),
        }
    }

    /// Applies an event from a server, unless it is a duplicate. A gap in the events' numbers breaks the stream.
    fn event(
        &mut self,
        now: Tick,
        server: ServerId,
        sequence: u64,
        slot: Option<(SlotId, Epoch)>,
        event: Event,
        out: &mut Vec<Action<T>>,
    ) {
        let Some(stream) = self.streams.get_mut(&server) else {
            return;
        };
        if !matches!(stream.state, State::Open { .. }) {
            self.break_stream(now, server, out);
            return;
        }
        match stream.event(now, sequence) {
            Sequence::Gap => return self.break_stream(now, server, out),
            Sequence::Repeated => return,
            Sequence::New => {}
        }
        let number = confirmed_number(&event, &self.ops);
        // The server has received the message that this event replies to, so the stream need not keep it for resending.
        if number.is_some() || matches!(event, Event::Purged { .. } | Event::ClaimsTaken { .. }) {
            stream.confirm_receipt(number, |message| answers(&event, message));
        }
        if matches!(event, Event::Purged { op, .. } if op.0 == 0) {
            // The server is checking that this session is responsive, and another session's trylock is waiting for the
            // result.
            stream.hurry(now);
        }
        stream.acknowledge(now, out);
        // The claims to the current master supersede all events of earlier epochs.
        if slot.is_some_and(|(slot, epoch)| epoch < self.map.slot(slot).floor) {
            return;
        }
        match event {
            Event::Done(done) => self.done(done, out),
            Event::Queued { op, serial, .. } => self.queued(op, serial),
            Event::Blocking { lock, mode } => self.blocking(lock, mode, out),
            Event::Orphaned { lock, owner } => self.orphaned(lock, owner, out),
            Event::OrphanPurged { lock } => self.orphan_purged(lock, out),
            Event::Purged { op, locks } => self.purged(server, op, locks, out),
            Event::NotMaster { slot, epoch, .. } => {
                if epoch > self.map.slot(slot).epoch {
                    self.calls.begin(now, Job::Map, Call::Map);
                }
            }
            Event::ClaimsTaken { slot, epoch } => {
                if self.map.slot(slot).epoch == epoch
                    && let Some(stream) = self.streams.get_mut(&server)
                {
                    self.retry_pending |= stream.claiming.remove(&slot);
                }
            }
        }
    }

    /// Merges a slot map from a call or a stream.
    pub(super) fn take_map(&mut self, now: Tick, map: SlotMap, out: &mut Vec<Action<T>>) {
        self.retry_pending = true;
        let moved = self.map.merge(map);
        for moved in &moved {
            for stream in self.streams.values_mut() {
                stream.claiming.remove(&moved.slot);
            }
            if !moved.lost || !self.owes_claims(moved.slot) {
                self.send_again(moved.slot);
            }
        }
        if !moved.is_empty() {
            self.learn_masters(now, out);
        }
    }

    /// Adds a stream for each new master in the slot map, and breaks the streams to masters that have restarted.
    fn learn_masters(&mut self, now: Tick, out: &mut Vec<Action<T>>) {
        let masters = self
            .map
            .slots()
            .filter_map(|(_, slot)| slot.master.as_ref());
        let mut restarted = Vec::new();
        for master in masters {
            self.calls.learn(&master.endpoint);
            let stream = self
                .streams
                .entry(master.server)
                .or_insert_with(|| Stream::new(master.endpoint.clone(), now));
            if stream.endpoint != master.endpoint {
                stream.endpoint = master.endpoint.clone();
            }
            if stream.listed < master.incarnation {
                stream.listed = master.incarnation;
                stream.detour.master_restarted();
            }
            // The server has restarted, so the open stream leads to a dead process.
            let stale = stream
                .incarnation
                .is_some_and(|known| known < master.incarnation);
            if stale
                && matches!(stream.state, State::Open { .. })
                && !restarted.contains(&master.server)
            {
                restarted.push(master.server);
            }
        }
        for server in restarted {
            self.break_stream(now, server, out);
        }
    }

    pub(super) fn closed(&mut self, now: Tick, stream: StreamId) {
        if let Some(server) = self.server_of(stream) {
            self.link_failed(now, server);
            self.stream_down(now, server);
        }
    }

    fn link_failed(&mut self, now: Tick, server: ServerId) {
        if let Some(stream) = self.streams.get_mut(&server) {
            stream.detour.failed(now);
        }
    }

    /// Returns the server that should relay the stream of an [`Action::Open`]. A caller may ignore the relay.
    #[must_use]
    pub fn relay_of_stream(&self, stream: StreamId) -> Option<&Endpoint> {
        self.streams[&self.server_of(stream)?].detour.relay.as_ref()
    }

    /// Sends a keepalive directly to each master whose stream is relayed. The reply does not extend the client's lease.
    pub(super) fn probe_masters(&mut self, now: Tick, out: &mut Vec<Action<T>>) {
        let (session, nonce) = (self.id, self.config.nonce);
        for stream in self.streams.values_mut() {
            if stream.detour.relay.is_some() && matches!(stream.state, State::Open { .. }) {
                let (call, endpoint) = (self.calls.new_id(), stream.endpoint.clone());
                stream
                    .detour
                    .probed(call, now.plus(self.timing.call_us_max));
                let request = Call::KeepAlive { session, nonce }.into();
                out.push(Action::Call {
                    call,
                    endpoint,
                    request,
                });
            }
        }
    }

    pub(super) fn probe_answered(&mut self, now: Tick, call: CallId, out: &mut Vec<Action<T>>) {
        let mut streams = self.streams.iter_mut();
        if let Some(server) =
            streams.find_map(|(&server, it)| it.detour.answered(now, call).then_some(server))
        {
            self.break_stream(now, server, out);
        }
    }

    fn break_stream(&mut self, now: Tick, server: ServerId, out: &mut Vec<Action<T>>) {
        let stream = self.streams.get(&server).and_then(Stream::id);
        out.extend(stream.map(|stream| Action::Close { stream }));
        self.stream_down(now, server);
    }

    fn stream_down(&mut self, now: Tick, server: ServerId) {
        if let Some(stream) = self.streams.get_mut(&server) {
            let pause_us = self.calls.backoff.delay_us(&self.timing, stream.failed);
            stream.down(now.plus(pause_us));
        }
    }

    fn is_master(&self, server: ServerId) -> bool {
        let mut slots = self.map.slots();
        slots.any(|(_, slot)| {
            slot.master
                .as_ref()
                .is_some_and(|master| master.server == server)
        })
    }

    /// Opens the streams that are due, gives up those that take too long, acknowledges events.
    pub(super) fn maintain_streams(&mut self, now: Tick, out: &mut Vec<Action<T>>) {
        let mut any_not_open = false;
        for stream in self.streams.values_mut() {
            match stream.state {
                State::Open { .. } => stream.acknowledge(now, out),
                State::Opening { .. } | State::Down { .. } => any_not_open = true,
            }
        }
        // Usually all streams are open.
        if any_not_open {
            self.reopen_streams(now, out);
        }
    }

    /// Handles the streams that are not open: gives up slow connection attempts, and starts those that are due.
    fn reopen_streams(&mut self, now: Tick, out: &mut Vec<Action<T>>) {
        let servers: Vec<ServerId> = self.streams.keys().copied().collect();
        for server in servers {
            let stream = &self.streams[&server];
            match stream.state {
                State::Opening { since, .. }
                    if now.since(since) >= stream.open_timeout_us(self.timing.call_us_max) =>
                {
                    self.link_failed(now, server);
                    self.break_stream(now, server, out);
                }
                // A server without slots needs no stream. Its state is kept, because its process continues the same
                // message numbers if it gets a slot again.
                State::Down { due } if due <= now && self.is_master(server) => {
                    self.open(now, server, out);
                }
                State::Open { .. } | State::Opening { .. } | State::Down { .. } => {}
            }
        }
    }

    fn open(&mut self, now: Tick, server: ServerId, out: &mut Vec<Action<T>>) {
        let id = StreamId(self.next_stream);
        self.next_stream += 1;
        let Some(stream) = self.streams.get_mut(&server) else {
            return;
        };
        let relay = self.calls.relay.as_ref();
        stream
            .detour
            .open(now, relay.filter(|&relay| *relay != stream.endpoint));
        stream.state = State::Opening {
            stream: id,
            since: now,
        };
        out.push(Action::Open {
            stream: id,
            endpoint: stream.endpoint.clone(),
            hello: Hello {
                versions: self.config.versions,
                session: self.id,
                nonce: self.config.nonce,
                generation: id.0,
                incarnation: stream.incarnation,
                after: stream.after,
            },
        });
    }

    pub(super) fn streams_wake_at(&self) -> Option<Tick> {
        if self.phase != SessionPhase::Live {
            return None;
        }
        let streams = self.streams.iter();
        let times = streams.filter_map(|(&server, stream)| match stream.state {
            State::Down { due } => self.is_master(server).then_some(due),
            _ => stream.wake_at(self.timing.call_us_max),
        });
        times.min()
    }

    /// Returns the stream to the slot's master if it is open and the master knows the slot's epoch.
    pub(super) fn stream_of(&mut self, slot: SlotId) -> Option<&mut Stream> {
        let slot = self.map.slot(slot);
        let master = slot.master.as_ref()?;
        let stream = self.streams.get_mut(&master.server)?;
        stream
            .reaches(master.incarnation, slot.since)
            .then_some(stream)
    }
}

/// Returns the number of the message whose receipt this event proves.
///
/// Returns `None` if the operation was sent more than once. Its reply may then belong to an earlier message, or come
/// from a table that moved from another server, while the last message is still in transit.
fn confirmed_number<T>(event: &Event, ops: &Ops<T>) -> Option<u64> {
    let op = match event {
        Event::Done(done) => Some(done.op),
        Event::Queued { op, .. } => Some(*op),
        Event::NotMaster { op, .. } => *op,
        _ => None,
    };
    let entry = ops.get(&op?)?;
    (entry.send_count == 1).then_some(entry.number)
}

/// Returns whether the event is the reply to the message.
#[inline]
fn answers(event: &Event, message: &ToServer) -> bool {
    match (event, message) {
        (Event::Done(done), ToServer::Operation { op, .. }) => done.op == *op,
        (Event::Queued { op: answered, .. }, ToServer::Operation { op, .. })
        | (Event::Purged { op: answered, .. }, ToServer::Everywhere { op, .. }) => answered == op,
        (Event::NotMaster { op: answered, .. }, ToServer::Operation { op, .. }) => {
            *answered == Some(*op)
        }
        (
            Event::ClaimsTaken { slot, epoch },
            ToServer::Claims {
                slot: sent_slot,
                epoch: sent_epoch,
                done: true,
                ..
            },
        ) => slot == sent_slot && epoch == sent_epoch,
        _ => false,
    }
}

#[cfg(test)]
impl<T: Tag> SessionMachine<T> {
    pub(super) fn streams_open(&self) -> Vec<StreamId> {
        self.streams.values().filter_map(Stream::id).collect()
    }
}
