//! Assigns the slots (shards of the lock table) to their master servers, as part of the replicated state.
//!
//! A slot can change its master in two ways. In a *planned move*, the old master sends the slot's lock table to the new
//! master. In a *recovery*, the new master rebuilds the table from claims, which are the clients' reports of their
//! locks.
//!
//! Three rules govern the assignment:
//!
//! 1. If a server is lost, each of its slots is immediately assigned to the server with the fewest slots (the lowest id
//!    wins a tie). No other slot moves. If the lost server was still sending a slot's table, that slot is recovered
//!    too, at its planned destination.
//! 2. A server that has two more slots than another server, or that is leaving the cluster, gives slots away by planned
//!    moves, a few at a time ([`ClusterState::moves_due`]). The leader starts each move.
//! 3. A planned move is only possible for a slot that is being served. If a recovering slot were moved, a client that
//!    has not sent its claims yet would see a planned move, and would never send them.
//!
//! Each slot has a counter, its *epoch*. The epoch increases with each change of master, and also when the slot loses
//! its master while no other server is running.

use alloc::vec::Vec;

use super::ClusterState;
use super::command::{CommandRefusal, Reply};
use super::effect::Effect;
use super::limits::{EPOCH_MAX, MOVES_MAX};
use super::records::{Master, Origin, Role, Slot};
use crate::ids::{Epoch, Incarnation, LogIndex, ServerId};
use crate::slot::SlotId;

/// The slot count of each server that may take slots, ordered by server id.
type Loads = Vec<(Master, usize)>;

impl ClusterState {
    #[must_use]
    pub fn slot(&self, slot: SlotId) -> &Slot {
        &self.slots[slot.index()]
    }

    /// Returns all slots in order.
    pub fn slots(&self) -> impl Iterator<Item = (SlotId, &Slot)> {
        SlotId::all().zip(&self.slots)
    }

    /// Returns as many moves as may start now to balance the slots and drain leaving servers. The leader proposes
    /// [`Command::MoveSlot`](super::Command::MoveSlot) for each.
    #[must_use]
    pub fn moves_due(&self) -> Vec<(SlotId, Epoch, ServerId)> {
        let room = MOVES_MAX.saturating_sub(self.moves_under_way());
        let mut plan = self.slots.clone();
        let mut moves = Vec::new();
        while moves.len() < room {
            let Some((slot, to)) = self.next_move(&plan) else {
                break;
            };
            moves.push((slot, plan[slot.index()].epoch, to.server));
            let moved = &mut plan[slot.index()];
            moved.master = Some(to);
            moved.serving = false;
        }
        moves
    }

    /// Counts the tables in transit.
    #[must_use]
    pub(crate) fn moves_under_way(&self) -> usize {
        self.slots.iter().filter(|slot| slot.is_moving()).count()
    }

    /// Returns whether a server may take slots: it is running and not leaving. If all running servers are leaving, they
    /// all may, because the slots would otherwise go unserved.
    pub(super) fn takes_slots(&self, server: ServerId) -> bool {
        let stays = |one: &super::Server| one.role != Role::Leaving && one.process().is_some();
        let Some(asked) = self.servers.get(&server) else {
            return false;
        };
        stays(asked) || (asked.process().is_some() && !self.servers.values().any(stays))
    }

    fn loads(&self, slots: &[Slot]) -> Loads {
        let takers = self.running().filter(|one| self.takes_slots(one.server));
        takers
            .map(|one| {
                let has = slots.iter().filter(|slot| slot.master == Some(one));
                (one, has.count())
            })
            .collect()
    }

    /// Picks the next slot to move. The source is a leaving server, or else the server with the most slots. The
    /// destination is the server with the fewest slots. Skips a source that has no served slot.
    fn next_move(&self, slots: &[Slot]) -> Option<(SlotId, Master)> {
        let mut loads = self.loads(slots);
        let &(to, least) = loads.iter().min_by_key(|(_, count)| *count)?;
        loads.retain(|&(_, count)| count >= least + 2);
        // The sort is stable, so the lowest id wins a tie.
        loads.sort_by_key(|&(_, count)| core::cmp::Reverse(count));
        let leaving = self.running().filter(|one| !self.takes_slots(one.server));
        let mut sources = leaving.chain(loads.into_iter().map(|(source, _)| source));
        let slot = sources.find_map(|source| {
            let movable =
                |slot: &Slot| slot.master == Some(source) && slot.serving && slot.epoch < EPOCH_MAX;
            SlotId::all().find(|slot| movable(&slots[slot.index()]))
        })?;
        Some((slot, to))
    }

    /// Gives a slot a new master or epoch. A slot that has run out of epochs gets no master: its requests wait forever,
    /// which is safer than issuing a fencing token twice.
    fn assign(
        &mut self,
        at: LogIndex,
        id: SlotId,
        master: Option<Master>,
        origin: Origin,
        effects: &mut Vec<Effect>,
    ) {
        let slot = &mut self.slots[id.index()];
        let before = slot.master;
        let exhausted = slot.epoch >= EPOCH_MAX;
        *slot = Slot {
            master: master.filter(|_| !exhausted),
            epoch: Epoch(slot.epoch.0 + u32::from(!exhausted)),
            since: at,
            origin,
            serving: false,
        };
        effects.push(Effect::SlotMoved {
            slot: id,
            epoch: slot.epoch,
            before,
            master: slot.master,
            origin,
        });
    }

    /// Assigns a slot for recovery to the server with the fewest slots. If no server is running, it gets no master.
    fn reassign(&mut self, at: LogIndex, id: SlotId, loads: &mut Loads, effects: &mut Vec<Effect>) {
        let least = loads.iter_mut().min_by_key(|(_, count)| *count);
        let master = least.map(|(master, count)| {
            *count += 1;
            *master
        });
        self.assign(at, id, master, Origin::Lost, effects);
    }

    /// Gives the slots without a master to the servers, evenly.
    pub(super) fn place_masterless(&mut self, at: LogIndex, effects: &mut Vec<Effect>) {
        let mut loads = self.loads(&self.slots);
        if loads.is_empty() {
            return;
        }
        for id in SlotId::all() {
            let slot = self.slot(id);
            if slot.master.is_none() && slot.epoch < EPOCH_MAX {
                self.reassign(at, id, &mut loads, effects);
            }
        }
    }

    /// Recovers the slots that a lost process mastered, or whose table was on its way from it.
    pub(super) fn recover_slots_of(
        &mut self,
        at: LogIndex,
        lost: Incarnation,
        effects: &mut Vec<Effect>,
    ) {
        let mut loads = self.loads(&self.slots);
        for id in SlotId::all() {
            let slot = *self.slot(id);
            if slot.master.is_some_and(|master| master.incarnation == lost) {
                self.reassign(at, id, &mut loads, effects);
            } else if let Origin::Planned { from } = slot.origin
                && from.incarnation == lost
                && !slot.serving
            {
                self.assign(at, id, slot.master, Origin::Lost, effects);
            }
        }
    }

    /// Returns the slot if it is in this epoch and has not run out of epochs.
    fn slot_in(&self, id: SlotId, epoch: Epoch) -> Result<&Slot, CommandRefusal> {
        let slot = self.slot(id);
        if slot.epoch != epoch {
            return Err(CommandRefusal::Epoch { now: slot.epoch });
        }
        if slot.epoch >= EPOCH_MAX {
            return Err(CommandRefusal::Exhausted);
        }
        Ok(slot)
    }

    /// Returns the server's process if it may take slots.
    fn eligible_master(&self, server: ServerId) -> Result<Master, CommandRefusal> {
        let mut running = self.running();
        running
            .find(|one| one.server == server && self.takes_slots(server))
            .ok_or(CommandRefusal::NotRunning)
    }

    pub(super) fn move_slot(
        &mut self,
        at: LogIndex,
        id: SlotId,
        epoch: Epoch,
        to: ServerId,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        let slot = self.slot_in(id, epoch)?;
        let from = slot.master.filter(|_| slot.serving);
        let from = from.ok_or(CommandRefusal::NotServing)?;
        let to = self.eligible_master(to)?;
        if from == to {
            return Err(CommandRefusal::SlotThere);
        }
        if self.moves_under_way() >= MOVES_MAX {
            return Err(CommandRefusal::Moves);
        }
        self.assign(at, id, Some(to), Origin::Planned { from }, effects);
        Ok(Reply::Done)
    }

    /// Has the slot rebuilt from the clients' claims, at the server `to` or else at its current master.
    pub(super) fn recover_slot(
        &mut self,
        at: LogIndex,
        id: SlotId,
        epoch: Epoch,
        to: Option<ServerId>,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        let here = self.slot_in(id, epoch)?.master;
        let to = match to {
            Some(server) => self.eligible_master(server)?,
            None => here.ok_or(CommandRefusal::NotRunning)?,
        };
        self.assign(at, id, Some(to), Origin::Lost, effects);
        Ok(Reply::Done)
    }

    /// Starts a new epoch for a slot that is running out of fencing tokens. The slot keeps its master and its table.
    pub(super) fn slot_epoch_exhausted(
        &mut self,
        at: LogIndex,
        id: SlotId,
        epoch: Epoch,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        let slot = self.slot_in(id, epoch)?;
        let from = slot.master.filter(|_| slot.serving);
        let from = from.ok_or(CommandRefusal::NotServing)?;
        self.assign(at, id, Some(from), Origin::Planned { from }, effects);
        Ok(Reply::Done)
    }

    /// Records that the process `by` now serves these slots. Ignores slots whose master or epoch has changed meanwhile.
    pub(super) fn serving(
        &mut self,
        by: Incarnation,
        slots: &[(SlotId, Epoch)],
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        if self.server_of(by).is_none() {
            return Err(CommandRefusal::NotRunning);
        }
        for &(id, epoch) in slots {
            let slot = &mut self.slots[id.index()];
            let masters = slot.master.is_some_and(|master| master.incarnation == by);
            if masters && slot.epoch == epoch && !slot.serving {
                slot.serving = true;
                effects.push(Effect::SlotServes { slot: id, epoch });
            }
        }
        Ok(Reply::Done)
    }

    /// Takes every slot from its master and advances its epoch by `by`.
    pub(super) fn force_epochs(&mut self, at: LogIndex, by: u32, effects: &mut Vec<Effect>) {
        for id in SlotId::all() {
            let slot = &mut self.slots[id.index()];
            slot.epoch = Epoch(slot.epoch.0.saturating_add(by - 1).min(EPOCH_MAX.0));
            self.assign(at, id, None, Origin::Lost, effects);
        }
    }
}
