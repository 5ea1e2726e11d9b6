//! Replicates the records of the hosts' volumes.
//!
//! An entry has the whole table, and counts if its revision is higher than the last one. So of two changes to one
//! revision only the first counts. And a server that has dropped the table, because it was of 0.1.2 when it made a
//! snapshot, has it again after the next change. To such a server, the entry is the goodbye of a session that never was.

use dlm_core::call::{CallAnswer, CallId};
use dlm_core::cluster::{Command, Reply};
use dlm_core::{ServerId, SessionId, Tick};
use glockwork_proto::internal::carriers::volumes;
use glockwork_proto::render;
use glockwork_proto::wire::VolumeTable;

use super::ServerMachine;
use super::calls::ReplyTo;
use super::message::Output;
use crate::replica::Event;

impl ServerMachine {
    #[doc(hidden)]
    #[must_use]
    pub const fn volumes(&self) -> &VolumeTable {
        &self.volumes
    }

    #[doc(hidden)]
    #[must_use]
    pub fn other_voters(&self) -> Vec<ServerId> {
        let members = self.replica.members().iter();
        let others =
            members.filter(|(server, member)| member.voter && *server != self.config.server);
        others.map(|(server, _)| server).collect()
    }

    /// Proposes a table. The answer is `Done` if it has replaced the last one, and a refusal if not. After either, this
    /// server has applied all earlier changes.
    #[doc(hidden)]
    pub fn propose_volumes(
        &mut self,
        now: Tick,
        call: CallId,
        table: VolumeTable,
        out: &mut Vec<Output>,
    ) {
        if self.coordinator.is_none() {
            return self.answer(ReplyTo::Client(call), CallAnswer::NotLeader(None), out);
        }
        let (context, session) = (self.context(), SessionId(0));
        let mut bytes = render::entry(&Command::Goodbye { session }, None);
        volumes::save(table, &mut bytes);
        self.proposed.insert(context, ReplyTo::Client(call));
        self.events.push_back(Event::Propose { context, bytes });
        self.step_all(now, [], out);
    }

    /// Takes an entry's table, if it has a newer one, and returns the reply for that case.
    pub(super) fn apply_volumes(&mut self, entry: &[u8]) -> Option<Reply> {
        self.volumes = volumes::load(entry).filter(|it| it.revision > self.volumes.revision)?;
        Some(Reply::Done)
    }
}
