//! Applies the effects of a Raft log entry to this lock server's masters and to its sessions' streams.
//!
//! For example, if an entry assigns a slot (a shard of the resources) to this server, the server creates a *master*,
//! which holds the slot's lock table. It also sends its sessions the change to the *slot map*, which tells clients
//! which server has each slot. Each such move increases the slot's *epoch*.

use dlm_core::cluster::{Effect, Master, Origin, Replay};
use dlm_core::link::{FromServer, MasterPlace, PlaceOrigin, SlotMap, SlotPlace, StreamRefusal};
use dlm_core::recovery::SlotInput;
use dlm_core::{Epoch, SessionId, SlotId};

use super::ServerMachine;
use super::master_state::{Departure, Work};
use super::message::{Notice, Output};
use super::per_slot::Key;

impl ServerMachine {
    /// Applies an entry's effects. The slot map goes first, because clients must get it before any event that
    /// follows from it.
    pub(super) fn apply_effects(&mut self, effects: Vec<Effect>, out: &mut Vec<Output>) {
        let changed = effects.iter().filter_map(|effect| match effect {
            Effect::SlotMoved { slot, .. } | Effect::SlotServes { slot, .. } => Some(*slot),
            _ => None,
        });
        let map = self.map(changed);
        if !map.slots.is_empty() {
            self.streams.map_changed(map, out);
        }
        for effect in effects {
            self.backups_follow(&effect, out);
            self.apply_effect(effect, out);
        }
    }

    fn apply_effect(&mut self, effect: Effect, out: &mut Vec<Output>) {
        match effect {
            Effect::SlotMoved {
                slot,
                epoch,
                before,
                master,
                origin,
            } => self.slot_moved((slot, epoch), before, master, origin, out),
            Effect::SlotServes { slot, epoch } => self.drop_earlier(slot, epoch, None, out),
            // A master learns of a session on its first use.
            Effect::SessionJoined { session } => {
                self.history.names_mut().joined(&self.state, session);
            }
            Effect::SessionDied { session, why } => {
                self.log_if_running(Notice::Died { session, why }, out);
                self.drop_session(session, StreamRefusal::SessionDead, out);
                self.backlog.broadcast(SlotInput::Died { session });
            }
            Effect::SessionPurged { session, dirty } => {
                self.drop_session(session, StreamRefusal::SessionUnknown, out);
                self.backlog.broadcast(SlotInput::Purged { session, dirty });
            }
            Effect::LockspaceOpened { session, lockspace } => {
                self.history.names_mut().opened(&self.state, lockspace);
                let known = self.state.lockspaces().get(&lockspace);
                let options = known.map(|known| known.options.locks).unwrap_or_default();
                let opened = SlotInput::LockspaceOpened {
                    session,
                    lockspace,
                    options,
                };
                self.backlog.broadcast(opened);
                self.release_opened(session, out);
            }
            Effect::LockspaceLeft {
                session, lockspace, ..
            } => {
                // The effect's `dirty` flag is not needed: if the session still holds a lock in PW or EX, the lock's
                // value block counts as half written, whether the session is dead or not.
                self.backlog
                    .broadcast(SlotInput::LockspaceLeft { session, lockspace });
            }
            Effect::LockspaceEnded { lockspace } => {
                self.backlog
                    .broadcast(SlotInput::LockspaceEnded { lockspace });
            }
            Effect::FenceFailed { session, failures } => {
                self.log_if_running(Notice::FenceFailed { session, failures }, out);
            }
            // A survivor must replay a dead session's journal. This server may be lagging behind the log, so the replay
            // may already be finished and the locks granted again. A second replay would then destroy newer writes.
            // Therefore, only ask the survivor to send a keepalive. The survivor gets the replay command in the reply,
            // from a leader that a quorum has just confirmed.
            Effect::ReplayWanted(Replay { by: Some(by), .. }) => {
                self.streams
                    .send_unacknowledged(by, FromServer::KeepAliveWanted, out);
            }
            // The leader reads fences, replays and running servers from the state.
            Effect::FenceWanted { .. }
            | Effect::ReplayWanted(_)
            | Effect::MemberChanged { .. }
            | Effect::IncarnationStarted { .. }
            | Effect::IncarnationLost { .. } => {}
        }
    }

    /// Logs a notice, unless the process is still starting and so reads old entries.
    fn log_if_running(&self, notice: Notice, out: &mut Vec<Output>) {
        if self.incarnation.is_some() {
            out.push(Output::Log(notice));
        }
    }

    fn drop_session(&mut self, session: SessionId, why: StreamRefusal, out: &mut Vec<Output>) {
        self.streams.drop_session(session, why, out);
        self.drop_work_of(session);
    }

    /// Handles the reassignment of a slot from the master `before` to `master`, either of which may be this server.
    fn slot_moved(
        &mut self,
        (slot, epoch): Key,
        before: Option<Master>,
        master: Option<Master>,
        origin: Origin,
        out: &mut Vec<Output>,
    ) {
        let us = self.own_process();
        // If this server hands the table over, `handover` has the table's epoch and the server that gets it.
        let handover = match (origin, master) {
            (Origin::Planned { from }, Some(to)) if us == Some(from) && before == us => {
                Some((Epoch(epoch.0 - 1), to.server))
            }
            _ => None,
        };
        self.drop_earlier(slot, epoch, handover.map(|(earlier, _)| earlier), out);
        if master.is_some() && master == us {
            self.create_master(slot, out);
        }
        if let Some((earlier, to)) = handover {
            let departure = Departure {
                to,
                epoch,
                handed: None,
            };
            self.route((slot, earlier), Work::Leave(departure), out);
        }
        self.release_epochs(slot, out);
        self.proposals.hurry();
    }

    /// Drops a slot's tables of earlier epochs, except for a table that is about to be handed over.
    fn drop_earlier(
        &mut self,
        slot: SlotId,
        epoch: Epoch,
        except: Option<Epoch>,
        out: &mut Vec<Output>,
    ) {
        let earlier = self.masters.all.before((slot, epoch));
        let earlier = earlier.filter(|&earlier| Some(earlier) != except);
        for earlier in earlier.collect::<Vec<_>>() {
            self.drop_master((slot, earlier), out);
        }
    }

    /// Returns this server's process, as the master of slots.
    pub(super) fn own_process(&self) -> Option<Master> {
        Some(Master {
            server: self.config.server,
            incarnation: self.incarnation?,
        })
    }

    /// Builds the clients' map of these slots.
    pub(super) fn map(&self, slots: impl Iterator<Item = SlotId>) -> SlotMap {
        SlotMap {
            index: self.state.applied(),
            slots: slots.map(|slot| self.slot_place(slot)).collect(),
        }
    }

    fn slot_place(&self, slot: SlotId) -> SlotPlace {
        let at = self.state.slot(slot);
        let master = at.master.and_then(|master| {
            let process = self.state.servers().get(&master.server)?.process()?;
            Some(MasterPlace {
                server: master.server,
                incarnation: master.incarnation,
                endpoint: process.endpoint.clone(),
            })
        });
        SlotPlace {
            slot,
            epoch: at.epoch,
            since: at.since,
            origin: match at.origin {
                Origin::Lost => PlaceOrigin::Lost,
                Origin::Planned { .. } => PlaceOrigin::Planned,
            },
            serving: at.serving,
            master,
        }
    }
}
