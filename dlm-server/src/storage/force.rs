//! Recovery from the permanent loss of most Raft voters: turns one lock server into a cluster of its own.
//!
//! This is a last resort, and can lose committed entries that the surviving server has not received. Choose the server
//! whose log ends last. Make sure that no other old server is running or will ever restart with its old storage. Then
//! add servers to the new cluster as new members.
//!
//! The storage gets a new cluster id, so that this server and the old ones reject each other's messages. The snapshot
//! lists this server as the only member. Membership changes in the log become no-ops, because servers that are added
//! later will apply the same log. The whole log counts as committed. Finally, one entry is appended in a new term. It
//! must raise the epoch of every slot (shard of the lock table). Fencing tokens derive from these epochs, and the lost
//! servers may have used epochs that this log does not record.

use std::path::Path;

use dlm_core::cluster::Command;
use dlm_server_lib::storage::note::{self, FORMER_CLUSTERS, RETIRED};
use glockwork_proto::internal::successor;
use glockwork_proto::render;
use raft::eraftpb::{Entry, EntryType};

use super::identity::{self, ClusterId, Identity};
use super::{EngineStorage, HardState, Storage, StorageError, Write};
use dlm_machine::members::{Member, Members};

/// The result of forcing a single member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forced {
    /// The storage's identity, with the new cluster id.
    pub identity: Identity,
    /// The term of the appended entry.
    pub term: u64,
    /// The index of the appended entry, which is the last in the log.
    pub index: u64,
}

/// Turns a stopped server's storage into that of a new one-member cluster. At the next
/// start all sessions are dead, and all ids and epochs jump far beyond any that the lost servers may have used.
///
/// # Errors
/// If the storage cannot be opened or written, or has never heard from its cluster.
pub fn force_single(dir: &Path) -> Result<Forced, StorageError> {
    let former = EngineStorage::open(dir)?.1.identity.cluster.0;
    let cluster = ClusterId(successor(former, dlm_server_lib::random_number() as u64));
    force_single_member(dir, cluster, render::command(&Command::ForceNewEpochs))
}

/// Turns a stopped server's storage into that of a one-member cluster. `command` is the payload of the appended entry,
/// and must raise every slot's epoch. `cluster` must be a new random number.
///
/// If this is interrupted, run it again: the server cannot become leader until it has completed.
///
/// # Errors
/// As [`EngineStorage::open`] and [`Storage::write`]. A server that has not heard from its cluster yet
/// ([`Founding::Join`](super::Founding)) has no state to continue from, and gets [`StorageError::NotCreated`].
pub(super) fn force_single_member(
    dir: &Path,
    cluster: ClusterId,
    command: Vec<u8>,
) -> Result<Forced, StorageError> {
    let (mut storage, stored) = EngineStorage::open(dir)?;
    let mut snapshot = stored.snapshot;
    if snapshot.index == 0 {
        let dir = dir.to_owned();
        return Err(StorageError::NotCreated { dir });
    }
    let identity = Identity {
        cluster,
        ..stored.identity
    };
    let former = note::read(dir, FORMER_CLUSTERS)?;
    let former = format!("{former}{:032x}\n", stored.identity.cluster.0);
    note::write(dir, FORMER_CLUSTERS, &former)?;
    // Change the cluster id first, so that the old servers never accept messages from a one-member configuration.
    note::write(dir, identity::FILE, &identity.render())?;
    let member = Member {
        identity: identity.server_identity,
        voter: true,
    };
    snapshot.members = Members::new([(identity.server, member)]);
    let mut entries = stored.entries;
    for entry in &mut entries {
        if entry.entry_type != EntryType::EntryNormal {
            *entry = Entry {
                term: entry.term,
                index: entry.index,
                ..Entry::default()
            };
        }
    }
    let last = entries.last().map_or(stored.base.index, |last| last.index);
    let (term, index) = (stored.hard.term + 1, last + 1);
    entries.push(Entry {
        term,
        index,
        data: command.into(),
        ..Entry::default()
    });
    let hard = HardState {
        term,
        vote: 0,
        commit: index,
    };
    storage.write(&Write {
        sync: true,
        hard: Some(hard),
        snapshot: Some(snapshot),
        entries,
        ..Write::default()
    })?;
    // The new cluster has no other log that this one could contradict.
    if !note::read(dir, RETIRED)?.is_empty() {
        note::write(dir, RETIRED, "")?;
    }
    Ok(Forced {
        identity,
        term,
        index,
    })
}

#[cfg(test)]
mod tests {
    use dlm_core::{ServerId, Tick};

    use super::*;
    use crate::storage::Founding;
    use dlm_machine::members::{MemberChange, ServerIdentity};
    use dlm_machine::replica::{Action, Config, Context, Event, MessageRefusal, Replica, Role};

    /// A replica and its storage, for the lifetime of one process.
    struct Server {
        replica: Replica,
        storage: EngineStorage,
        now: Tick,
        seen: Vec<Action>,
    }

    impl Server {
        fn start(dir: &Path) -> Self {
            let (storage, stored) = EngineStorage::open(dir).expect("opened");
            let mut seen = Vec::new();
            let now = Tick(0);
            let replica =
                Replica::new(now, Config::DEFAULT, stored, 1, &mut seen).expect("a replica");
            let mut server = Self {
                replica,
                storage,
                now,
                seen: Vec::new(),
            };
            server.act(seen);
            server
        }

        fn step(&mut self, event: Event) {
            let mut out = Vec::new();
            self.replica.step(self.now, event, &mut out);
            self.act(out);
        }

        fn act(&mut self, actions: Vec<Action>) {
            for action in actions {
                if let Action::Persist(write) = &action {
                    self.storage.write(write).expect("written");
                    let number = write.number;
                    self.step(Event::Persisted { number });
                }
                self.seen.push(action);
            }
        }

        fn run(&mut self, micros: u64) {
            let until = self.now.plus(micros);
            while self.now < until {
                self.now = self.now.plus(Config::DEFAULT.tick_us);
                self.step(Event::Tick);
            }
        }
    }

    #[test]
    fn forced_server_leads_a_new_cluster_and_rejects_old_servers() {
        let (dir, old_dir) = (tempfile::tempdir(), tempfile::tempdir());
        let (dir, old_dir) = (dir.expect("a directory"), old_dir.expect("a directory"));
        let identity = |number: u64| Identity {
            cluster: ClusterId(5),
            server: ServerId(number),
            server_identity: ServerIdentity(u128::from(number)),
        };
        let others = Members::new((1..=3).map(|number| {
            let identity = identity(number).server_identity;
            let voter = true;
            (ServerId(number), Member { identity, voter })
        }));
        for (dir, number) in [(&dir, 1), (&old_dir, 2)] {
            let founding = Founding::Together(others.clone());
            EngineStorage::create(dir.path(), identity(number), founding).expect("created");
        }
        // Alone, it cannot lead a cluster of three.
        let mut server = Server::start(dir.path());
        server.run(2_000_000);
        assert_eq!(server.replica.role().0, Role::Candidate);
        drop(server);

        let command = b"new epochs".to_vec();
        force_single_member(dir.path(), ClusterId(6), command.clone()).expect("forced");
        let mut server = Server::start(dir.path());
        server.run(2_000_000);
        assert_eq!(server.replica.role().0, Role::Leader);
        let mut applied = server.seen.iter().filter_map(|action| match action {
            Action::Apply { bytes, .. } => Some(bytes),
            _ => None,
        });
        assert_eq!(applied.next(), Some(&command));
        // The forced server rejects an old server's messages.
        let mut old = Server::start(old_dir.path());
        old.run(2_000_000);
        let from = ServerId(2);
        let sent = old.seen.iter().find_map(|action| match action {
            Action::Send { to, bytes } if to.0 == 1 => Some(bytes.clone()),
            _ => None,
        });
        let bytes = sent.expect("a vote request");
        server.step(Event::Message { from, bytes });
        let why = MessageRefusal::Cluster;
        assert!(server.seen.contains(&Action::MessageRefused { from, why }));
        // Servers are added as new members.
        let change = MemberChange::AddLearner {
            server: ServerId(4),
            identity: ServerIdentity(4),
        };
        let context = Context(1);
        server.step(Event::Change { context, change });
        assert_eq!(server.replica.members().len(), 2);
    }
}
