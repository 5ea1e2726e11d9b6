//! The lock servers and their processes in the replicated state, and the Raft commands that add, start, lose and remove
//! them. An incarnation identifies one run of a server's process. A slot is a shard of the lock table.

use alloc::vec::Vec;

use super::ClusterState;
use super::command::{CommandRefusal, Reply, ServerStarted};
use super::effect::Effect;
use super::limits::SERVERS_MAX;
use super::records::{Life, Master, Process, Role, Server, Versions};
use super::text::Endpoint;
use crate::ids::{Incarnation, LogIndex, ServerId};

impl ClusterState {
    /// Returns the versions that all servers support, ignoring those that never started. `None` if none has started.
    #[must_use]
    pub fn versions(&self) -> Option<Versions> {
        let each = self.servers.values().filter_map(|server| server.versions);
        each.reduce(|all, one| Versions {
            min: all.min.max(one.min),
            max: all.max.min(one.max),
        })
    }

    /// Returns the newest protocol version that all servers support. No command may require a newer version. A server
    /// that supports only older versions is refused from then on. Before any server has started, this is 1, the version
    /// of the commands that announce a server.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.versions().map_or(1, |versions| versions.max)
    }

    /// Returns the server whose running process has this incarnation.
    #[must_use]
    pub fn server_of(&self, incarnation: Incarnation) -> Option<ServerId> {
        let mut running = self.running();
        running
            .find(|master| master.incarnation == incarnation)
            .map(|master| master.server)
    }

    /// Returns the running processes, ordered by server id.
    pub fn running(&self) -> impl Iterator<Item = Master> {
        self.servers.iter().filter_map(|(&server, one)| {
            one.process().map(|process| Master {
                server,
                incarnation: process.incarnation,
            })
        })
    }

    pub(super) fn server_added(
        &mut self,
        server: ServerId,
        peer_endpoint: Endpoint,
        role: Role,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        self.check_role_change(server, role)?;
        if let Some(known) = self.servers.get_mut(&server) {
            known.peer_endpoint = peer_endpoint;
            known.role = role;
        } else if self.servers.len() >= SERVERS_MAX {
            return Err(CommandRefusal::Servers);
        } else {
            let added = Server {
                peer_endpoint,
                role,
                versions: None,
                life: Life::Down,
            };
            self.servers.insert(server, added);
        }
        effects.push(Effect::MemberChanged { server });
        Ok(Reply::Done)
    }

    /// Checks a role change. **An accepted removal is never undone**, not even by a command that was proposed before
    /// it, such as a learner's promotion. One voter always remains: if the last two are removed concurrently, the
    /// second removal is refused.
    fn check_role_change(&self, server: ServerId, role: Role) -> Result<(), CommandRefusal> {
        let known = self.servers.get(&server).map(|known| known.role);
        match (known, role) {
            (Some(Role::Leaving), Role::Leaving) => Ok(()),
            (Some(Role::Leaving), _) => Err(CommandRefusal::Leaving),
            (None, Role::Leaving) => Err(CommandRefusal::NoSuchServer),
            (Some(_), Role::Leaving) => {
                let mut others = self.servers.iter().filter(|(other, _)| **other != server);
                if others.any(|(_, other)| other.role == Role::Voter) {
                    Ok(())
                } else {
                    Err(CommandRefusal::LastServer)
                }
            }
            (_, Role::Learner | Role::Voter) => Ok(()),
        }
    }

    pub(super) fn server_removed(
        &mut self,
        at: LogIndex,
        server: ServerId,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        let Some(removed) = self.servers.remove(&server) else {
            return Err(CommandRefusal::NoSuchServer);
        };
        if let Life::Running(process) = removed.life {
            self.incarnation_lost(at, server, process.incarnation, effects);
        }
        effects.push(Effect::MemberChanged { server });
        Ok(Reply::Done)
    }

    pub(super) fn server_started(
        &mut self,
        at: LogIndex,
        started: ServerStarted,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        let (server, incarnation) = (started.server, Incarnation(at.0));
        let version = self.versions().map(|versions| versions.max);
        let Some(known) = self.servers.get_mut(&server) else {
            return Err(CommandRefusal::NoSuchServer);
        };
        let before = known
            .process()
            .map(|process| (process.incarnation, process.nonce));
        if let Some((incarnation, nonce)) = before
            && nonce == started.nonce
        {
            return Ok(Reply::Started { incarnation });
        }
        let Versions { min, max } = started.versions;
        let in_use = version.unwrap_or(max);
        if !(min..=max).contains(&in_use) {
            return Err(CommandRefusal::Versions {
                min: in_use,
                max: in_use,
            });
        }
        known.peer_endpoint = started.peer_endpoint;
        known.versions = Some(started.versions);
        known.life = Life::Running(Process {
            incarnation,
            nonce: started.nonce,
            endpoint: started.endpoint,
        });
        self.assume_leases();
        effects.push(Effect::MemberChanged { server });
        effects.push(Effect::IncarnationStarted {
            server,
            incarnation,
        });
        if let Some((before, _)) = before {
            // The new process has the fewest slots, so it gets most of the old process's slots.
            self.incarnation_lost(at, server, before, effects);
        }
        self.place_masterless(at, effects);
        Ok(Reply::Started { incarnation })
    }

    pub(super) fn server_lost(
        &mut self,
        at: LogIndex,
        incarnation: Incarnation,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        let Some(server) = self.server_of(incarnation) else {
            return Err(CommandRefusal::NotRunning);
        };
        if let Some(known) = self.servers.get_mut(&server) {
            known.life = Life::Down;
        }
        self.incarnation_lost(at, server, incarnation, effects);
        Ok(Reply::Done)
    }

    /// Reports a process as lost, and recovers its slots.
    fn incarnation_lost(
        &mut self,
        at: LogIndex,
        server: ServerId,
        incarnation: Incarnation,
        effects: &mut Vec<Effect>,
    ) {
        effects.push(Effect::IncarnationLost {
            server,
            incarnation,
        });
        self.recover_slots_of(at, incarnation, effects);
    }
}
