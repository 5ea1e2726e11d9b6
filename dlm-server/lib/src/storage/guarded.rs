//! Remembers the sessions that a lock server without a data directory must fence after a restart. A *run* is one
//! process of that server.
//!
//! A new run has forgotten all sessions, and normally just waits until their leases have expired. That is not enough
//! for a session that has a `fenced` lockspace open. If a fence command is configured, it is also not enough for a
//! session with a `replayed` lockspace, which is a filesystem node with a journal. These sessions are *guarded*: the
//! next run starts with them marked dead. It knows none of their locks, so their lockspaces grant nothing until the
//! sessions are fenced and removed.
//!
//! Every run has a file `NAME` (`last_run.rs`). While it has guarded sessions, it also keeps `guarded-NAME`, which
//! holds the run's network namespace in eight bytes, followed by a snapshot of the next run's initial state.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use dlm_core::cluster::{
    ClusterOptions, ClusterState, Death, Fence, Lockspace, Name, Session, SessionPhase,
};
use dlm_core::{Epoch, LockspaceId, LogIndex, SessionId};
use glockwork_proto::{convert, render};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::last_run::{GUARDED, address_in, failed, overlap};
use super::{StorageError, note};

/// The sessions to fence, already marked dead for the next run, and their lockspaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Guarded {
    sessions: BTreeMap<SessionId, Session>,
    lockspaces: BTreeMap<Name, (ClusterOptions, BTreeSet<SessionId>)>,
}

impl Guarded {
    /// Selects the sessions of a running server that its next run would have to fence.
    pub(crate) fn of(state: &ClusterState, has_fence_command: bool) -> Self {
        let mut guarded = Self::default();
        guarded.add(state, |options| {
            options.fenced || options.replayed && has_fence_command
        });
        guarded
    }

    /// Collects the sessions of previous runs whose clients could connect to this address. Also returns their files.
    pub(crate) fn inherit(
        dirs: &[PathBuf],
        at: SocketAddr,
    ) -> Result<(Self, Vec<PathBuf>), StorageError> {
        let (mut guarded, mut files) = (Self::default(), Vec::new());
        for dir in dirs {
            for entry in fs::read_dir(dir).map_err(failed(dir))? {
                let path = entry.map_err(failed(dir))?.path();
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                let run = name.strip_prefix(GUARDED).unwrap_or_default();
                let Some(theirs) = address_in(run).filter(|theirs| overlap(at, *theirs)) else {
                    continue;
                };
                let Some((network, state)) = read(&path).map_err(failed(&path))? else {
                    continue;
                };
                // Skip the runs that are still alive. A run with our socket address in our network namespace cannot be
                // alive: it is exiting, even if its file is still locked.
                if !runs(&dir.join(run)) || (theirs, network) == (at, our_network()) {
                    guarded.add(&state, |_| true);
                    files.push(path);
                }
            }
        }
        Ok((guarded, files))
    }

    fn add(&mut self, state: &ClusterState, is_guarded: impl Fn(ClusterOptions) -> bool) {
        let lockspaces = state.lockspaces().values();
        for lockspace in lockspaces.filter(|one| is_guarded(one.options)) {
            for &id in &lockspace.sessions {
                let session = &state.sessions()[&id];
                // A fenced session needs only its journal replayed, and the first node to mount replays every journal.
                if matches!(session.phase, SessionPhase::Fenced { .. }) {
                    continue;
                }
                let id = self.add_session(id, session);
                let known = self.lockspaces.entry(lockspace.name.clone());
                let (options, members) =
                    known.or_insert_with(|| (lockspace.options, BTreeSet::new()));
                options.fenced |= lockspace.options.fenced;
                members.insert(id);
            }
        }
    }

    /// Adds a session. It keeps its id, by which a replay finds its journal, unless another run's session has that id.
    fn add_session(&mut self, mut id: SessionId, session: &Session) -> SessionId {
        let is_another = |known: &Session| known.nonce != session.nonce;
        while self.sessions.get(&id).is_some_and(is_another) {
            id.0 += 1;
        }
        self.sessions.entry(id).or_insert_with(|| Session {
            joined: LogIndex(0),
            phase: SessionPhase::Dead {
                at: LogIndex(0),
                why: Death::Forced,
                fence: Fence::default(),
            },
            ..session.clone()
        });
        id
    }

    pub(crate) fn count(&self) -> usize {
        self.sessions.len()
    }

    /// Builds a run's initial state. Fails if the sessions and lockspaces of several previous runs exceed a limit.
    pub(crate) fn state(&self, epoch: Epoch) -> io::Result<ClusterState> {
        let mut parts = ClusterState::new().parts();
        for slot in &mut parts.slots {
            slot.epoch = epoch;
        }
        if let Some((last, _)) = self.sessions.last_key_value() {
            parts.session_next = SessionId(last.0 + 1);
        }
        parts.sessions.clone_from(&self.sessions);
        let numbers = &mut parts.numbers;
        for (name, (options, sessions)) in self.lockspaces.clone() {
            let (base, generation) = (numbers.base_next, numbers.generation_first);
            numbers.generations.insert(base, generation + 1);
            numbers.base_next = base.following();
            let id = LockspaceId::new(base, generation).expect("the first generation fits");
            let lockspace = Lockspace {
                name,
                options,
                sessions,
            };
            parts.lockspaces.insert(id, lockspace);
        }
        ClusterState::from_parts(parts).map_err(|broken| io::Error::other(broken.detail))
    }

    /// Replaces the file durably, or removes it if there is no session.
    pub(crate) fn write(&self, path: &Path) -> Result<(), StorageError> {
        let dir = path.parent().expect("a file in a directory");
        let write = || {
            if self.sessions.is_empty() {
                // If the removal fails or a crash undoes it, the next run merely fences these sessions again.
                let _ = fs::remove_file(path);
                return Ok(());
            }
            let mut bytes = our_network().to_le_bytes().to_vec();
            bytes.extend(render::snapshot(&self.state(Epoch(0))?));
            // Only the owner may read the file: a nonce is its session's password.
            note::replace(path, &bytes, 0o600)?;
            note::sync_with_parents(dir)
        };
        write().map_err(failed(path))
    }
}

/// Reads a file's network namespace and state. Returns `None` if the run has removed the file meanwhile.
fn read(path: &Path) -> io::Result<Option<(u64, ClusterState)>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let parsed = bytes.split_first_chunk().and_then(|(network, snapshot)| {
        let state = convert::snapshot(snapshot).ok()?;
        (!state.sessions().is_empty()).then_some((u64::from_le_bytes(*network), state))
    });
    let damaged = "it is damaged; remove it once no former client can write to shared storage";
    parsed.map(Some).ok_or_else(|| io::Error::other(damaged))
}

/// Returns whether the run is still alive, which its lock on its own file shows.
fn runs(run: &Path) -> bool {
    let is_locked =
        |file| flock(file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK);
    File::open(run).is_ok_and(is_locked)
}

fn our_network() -> u64 {
    fs::metadata("/proc/self/ns/net").map_or(0, |namespace| namespace.ino())
}
