//! Moves the lock table of a slot (a shard of the resources) to another server.
//!
//! A *master* is the state machine that serves one slot on one server. A `Key` identifies a master by its slot and
//! *epoch*. Each move increases the epoch, and so creates a new master. A move has these steps:
//!
//! 1. The old master stops serving, and serializes its table into an *image*.
//! 2. The new master requests the image piece by piece. A request for one piece acknowledges all earlier pieces. The
//!    new master repeats each request until it gets a reply, because the old master may not have applied the move yet,
//!    or a message may have been lost.
//! 3. The clients resend the operations for which they have no reply. The old master may have applied those operations
//!    already, so the first piece also carries the slot's [`ReplyCache`], from which the new master replies to them.
//!
//! If the move takes too long, the leader starts a recovery instead, which rebuilds the table from the clients' locks.
//!
//! A slot that gets a new epoch but stays on its server is moved in the same way, from this server to itself.
//!
//! [`ReplyCache`]: super::reply_cache::ReplyCache

use dlm_core::ServerId;
use dlm_core::recovery::{ImageChunk, PhaseName, SlotInput};

use super::ServerMachine;
use super::config::ASK_AGAIN_US;
use super::master_state::{Departure, Work};
use super::message::{Output, PeerMessage};
use super::per_slot::Key;
use super::reply_cache::HandedLedger;

impl ServerMachine {
    /// Stops a master permanently and starts to send its table.
    pub(super) fn leave(&mut self, key: Key, mut departure: Departure, out: &mut Vec<Output>) {
        let mastered = self.masters.all.get(&key);
        if mastered.is_none_or(|it| it.master.phase() != PhaseName::Serving) {
            return;
        }
        // No recovery uses the copies of an epoch that ends in a planned move.
        self.end_copies(key, out);
        let mastered = self.masters.all.get_mut(&key).expect("it was just found");
        let unacknowledged = self.streams.unacknowledged(key);
        departure.handed = Some(mastered.replies.hand_over(unacknowledged));
        mastered.departure = Some(departure);
        let streams = Vec::new();
        self.step_master(key, SlotInput::Leave { streams }, out);
        // Operations that waited for fencing tokens get `NotMaster`, and the clients resend them to the next master.
        self.release_served(key);
    }

    /// Sends a piece of the table of the master that stopped.
    pub(super) fn send_image(&mut self, key: Key, chunk: ImageChunk, out: &mut Vec<Output>) {
        let mastered = self.masters.all.get(&key);
        let Some(departure) = mastered.and_then(|it| it.departure.as_ref()) else {
            return;
        };
        let (slot, epoch) = (key.0, departure.epoch);
        let first = chunk.number == 0;
        let ledger = departure.handed.clone().filter(|_| first);
        let message = PeerMessage::Image {
            slot,
            epoch,
            chunk,
            ledger,
        };
        self.send(departure.to, message, out);
    }

    /// Asks the previous master for a piece of its table.
    pub(super) fn want_image(&mut self, key: Key, chunk: u32, out: &mut Vec<Output>) {
        let again = self.now.plus(ASK_AGAIN_US);
        let mastered = self.masters.all.get_mut(&key);
        let Some(arrival) = mastered.and_then(|it| it.arrival.as_mut()) else {
            return;
        };
        arrival.next = chunk;
        arrival.ask_at = again;
        let from = arrival.from;
        let (slot, epoch) = key;
        let message = PeerMessage::ImageWanted { slot, epoch, chunk };
        self.send(from, message, out);
    }

    /// Repeats the requests for pieces that have timed out.
    pub(super) fn want_images_again(&mut self, out: &mut Vec<Output>) {
        for key in self.masters.starting_in(PhaseName::Arriving) {
            let mastered = self.masters.all.get(&key);
            let arrival = mastered.and_then(|it| it.arrival.as_ref());
            if let Some(arrival) = arrival.filter(|it| it.ask_at <= self.now) {
                self.want_image(key, arrival.next, out);
            }
        }
    }

    /// Sends the piece that the next master asks for. Does nothing if this server has not applied the move yet.
    pub(super) fn image_wanted(
        &mut self,
        from: ServerId,
        to: Key,
        chunk: u32,
        out: &mut Vec<Output>,
    ) {
        let (slot, epoch) = to;
        let departing = self.masters.all.iter().find(|(key, it)| {
            let departure = it.departure.as_ref();
            key.0 == slot && departure.is_some_and(|it| it.to == from && it.epoch == epoch)
        });
        if let Some((&key, _)) = departing {
            self.step_master(key, SlotInput::ImageWanted { chunk }, out);
        }
    }

    /// Receives a piece of an incoming table. If this server has no valid lease, the piece is dropped and requested
    /// again, because the new master starts to grant locks when it gets the last piece.
    pub(super) fn receive_image(
        &mut self,
        from: ServerId,
        key: Key,
        chunk: ImageChunk,
        ledger: Option<HandedLedger>,
        out: &mut Vec<Output>,
    ) {
        if !self.lease.holds(self.now) {
            return;
        }
        let mastered = self.masters.all.get_mut(&key);
        let Some(arrival) = mastered.and_then(|it| it.arrival.as_mut()) else {
            return;
        };
        if arrival.from != from || chunk.number != arrival.next {
            return;
        }
        if chunk.number == 0 {
            if ledger.is_none() {
                return;
            }
            arrival.handed = ledger;
        }
        self.submit(key, Work::Image(chunk), out);
    }

    /// Installs the reply cache of a table that has arrived, and resends its unacknowledged events.
    pub(super) fn handed_over(&mut self, key: Key, out: &mut Vec<Output>) {
        let Some(mastered) = self.masters.all.get_mut(&key) else {
            return;
        };
        let arrival = mastered.arrival.as_mut();
        let handed = arrival.and_then(|arrival| arrival.handed.take());
        let again = mastered.replies.take_over(handed.unwrap_or_default());
        for (session, event) in again {
            self.notify(session, Some(key), event, out);
        }
    }
}
