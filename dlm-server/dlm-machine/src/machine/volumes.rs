//! Replicates the table of the hosts' volumes through the Raft log.
//!
//! Each log entry contains the whole table, and takes effect only if its revision is higher than the current table's
//! revision. If two changes are based on the same revision, only the first therefore takes effect.

use dlm_core::call::{CallAnswer, CallId};
use dlm_core::cluster::{Command, Reply};
use dlm_core::{ServerId, SessionId, Tick};
use glockwork_proto::internal::carriers::volumes;
use glockwork_proto::render;
use glockwork_proto::wire::VolumeTable;

use super::ServerMachine;
use super::call_state::ReplyTo;
use super::message::Output;
use crate::replica::Event;

impl ServerMachine {
    #[must_use]
    pub const fn volumes(&self) -> &VolumeTable {
        &self.volumes
    }

    #[must_use]
    pub fn other_voters(&self) -> Vec<ServerId> {
        let members = self.replica.members().iter();
        let others =
            members.filter(|(server, member)| member.voter && *server != self.config.server);
        others.map(|(server, _)| server).collect()
    }

    /// Proposes a table. The reply is `Done` if the table has replaced the previous table, and otherwise a refusal. In
    /// both cases, this server has then applied all earlier changes.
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

    /// Installs the table in a log entry if that table is newer than the current one, and in that case returns the
    /// reply.
    pub(super) fn apply_volumes(&mut self, entry: &[u8]) -> Option<Reply> {
        self.volumes = volumes::load(entry).filter(|it| it.revision > self.volumes.revision)?;
        Some(Reply::Done)
    }
}
