//! The cluster's state, which Raft replicates to every server: servers, sessions, slot assignments, and the recovery of
//! dead sessions.
//!
//! It contains no locks. The lock table is split into slots, each kept by one server, its master. If a master is lost,
//! its slots are rebuilt from the clients' claims (reports of the locks that they hold). The replicated state changes
//! when servers and clients come and go.
//!
//! [`ClusterState::apply`] takes one log entry and produces a reply for the proposer and a list of effects. It reads no
//! clock: the leader times the leases and proposes their expiry. The same entries always produce the same state and the
//! same effects.
//!
//! Read `state`, `records`, [`Command`] and [`Effect`] first, then `servers`, `slots`, `sessions`, `fencing` and
//! `lockspaces`, each of which applies its own commands. `numbers` remembers ended lockspaces, `evictions` evicted
//! sessions, and `leases` the length of each lease. [`invariants`] checks the state, and [`timing`] has all
//! durations.
//!
//! ```
//! use dlm_core::cluster::{ClusterState, Command, Endpoint, Reply, Role, ServerStarted, Versions};
//! use dlm_core::{Incarnation, LogIndex, ServerId, SlotId};
//!
//! let (mut state, mut effects) = (ClusterState::new(), Vec::new());
//! let server = ServerId(1);
//! let peer_endpoint = Endpoint::new("10.0.0.1:7171")?;
//! let added = Command::ServerAdded { server, peer_endpoint: peer_endpoint.clone(), role: Role::Voter };
//! state.apply(LogIndex(1), added, &mut effects);
//! let started = ServerStarted {
//!     server,
//!     nonce: 4711,
//!     endpoint: Endpoint::new("10.0.0.1:7170")?,
//!     peer_endpoint,
//!     versions: Versions { min: 1, max: 1 },
//! };
//! let reply = state.apply(LogIndex(2), Command::ServerStarted(started), &mut effects);
//! assert_eq!(reply, Reply::Started { incarnation: Incarnation(2) });
//! assert!(SlotId::all().all(|slot| state.slot(slot).master.unwrap().server == server));
//! # Ok::<(), dlm_core::cluster::TextRefusal>(())
//! ```

mod command;
mod effect;
mod evictions;
mod fencing;
mod indexes;
pub mod invariants;
mod leases;
pub mod limits;
mod lockspaces;
mod numbers;
mod records;
mod servers;
mod sessions;
mod slots;
mod state;
#[cfg(test)]
mod tests;
mod text;
pub mod timing;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec;
use alloc::vec::Vec;

use crate::ids::{LockspaceId, LogIndex, ServerId, SessionId};
use crate::slot::SLOTS;
use crate::violation::Violation;
use indexes::Indexes;
use limits::{FORCED_EPOCHS, FORCED_GENERATIONS, FORCED_SESSIONS};

pub use command::{Attest, Command, CommandRefusal, Join, NamedReplay, Reply, ServerStarted};
pub use effect::Effect;
pub use leases::{ASSUMED_LEASE_US_MIN, LeaseSettings};
pub use numbers::{EndedLockspace, LockspaceNumbers};
pub use records::{
    ClusterOptions, Death, Fence, FenceNeed, FenceOutcome, Fenced, Life, Lockspace, Master, Origin,
    Process, Replay, ReplayOrder, Replays, Role, Server, Session, SessionLease, SessionPhase, Slot,
    Versions,
};
pub use state::ClusterState;
pub use text::{
    ENDPOINT_BYTES_MAX, Endpoint, NAME_BYTES_MAX, Name, REASON_BYTES_MAX, Reason, Text, TextRefusal,
};
pub use timing::{Timing, TimingRule};

/// Debug builds check the state after every entry, up to this many sessions. With thousands, the check would take so
/// long that leases expire.
const CHECKED_SESSIONS_MAX: usize = 64;

/// The parts of the state that a snapshot stores, beside [`ClusterState::stored_lease`],
/// [`ClusterState::distrusted`], the sessions that can pause, and [`ClusterState::evictions`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parts {
    /// The last applied entry.
    pub applied: LogIndex,
    /// The next session id. All ids issued so far are lower.
    pub session_next: SessionId,
    /// The lockspace ids issued so far, and the names of ended lockspaces.
    pub numbers: LockspaceNumbers,
    pub servers: BTreeMap<ServerId, Server>,
    pub sessions: BTreeMap<SessionId, Session>,
    pub lockspaces: BTreeMap<LockspaceId, Lockspace>,
    /// All slots, in order.
    pub slots: Vec<Slot>,
}

impl Default for ClusterState {
    fn default() -> Self {
        Self::new()
    }
}

impl ClusterState {
    /// Creates the state before the first entry.
    #[must_use]
    pub fn new() -> Self {
        Self {
            applied: LogIndex(0),
            session_next: SessionId(1),
            numbers: LockspaceNumbers::new(),
            servers: BTreeMap::new(),
            sessions: BTreeMap::new(),
            leases: BTreeMap::new(),
            distrusted: BTreeSet::new(),
            pausable: BTreeSet::new(),
            evicted: VecDeque::new(),
            lockspaces: BTreeMap::new(),
            slots: vec![Slot::NEW; SLOTS.into()],
            indexes: Indexes::default(),
        }
    }

    /// Copies the state for a snapshot.
    #[must_use]
    pub fn parts(&self) -> Parts {
        let state = self.clone();
        Parts {
            applied: state.applied,
            session_next: state.session_next,
            numbers: state.numbers,
            servers: state.servers,
            sessions: state.sessions,
            lockspaces: state.lockspaces,
            slots: state.slots,
        }
    }

    /// Restores a state from a snapshot.
    ///
    /// Fails with the first violation of the [`invariants`], which means that this program did not produce the state.
    pub fn from_parts(parts: Parts) -> Result<Self, Violation> {
        let state = Self {
            indexes: Indexes::of(&parts.sessions, &parts.lockspaces),
            applied: parts.applied,
            session_next: parts.session_next,
            numbers: parts.numbers,
            servers: parts.servers,
            sessions: parts.sessions,
            leases: BTreeMap::new(),
            distrusted: BTreeSet::new(),
            pausable: BTreeSet::new(),
            evicted: VecDeque::new(),
            lockspaces: parts.lockspaces,
            slots: parts.slots,
        };
        invariants::check(&state)?;
        Ok(state)
    }

    /// Returns the index of the last applied entry. The slot assignments are as of that entry.
    #[must_use]
    pub const fn applied(&self) -> LogIndex {
        self.applied
    }

    #[must_use]
    pub const fn servers(&self) -> &BTreeMap<ServerId, Server> {
        &self.servers
    }

    /// Returns the sessions, including dead ones that are not purged yet.
    #[must_use]
    pub const fn sessions(&self) -> &BTreeMap<SessionId, Session> {
        &self.sessions
    }

    #[must_use]
    pub const fn lockspaces(&self) -> &BTreeMap<LockspaceId, Lockspace> {
        &self.lockspaces
    }

    /// Returns the next session id. All ids issued so far are lower.
    #[must_use]
    pub const fn session_next(&self) -> SessionId {
        self.session_next
    }

    /// Returns the lockspace ids issued so far, and the names of ended lockspaces.
    #[must_use]
    pub const fn lockspace_numbers(&self) -> &LockspaceNumbers {
        &self.numbers
    }

    /// Applies an entry that has no lease; see [`apply_entry`](Self::apply_entry).
    pub fn apply(&mut self, at: LogIndex, command: Command, effects: &mut Vec<Effect>) -> Reply {
        self.apply_entry(at, command, None, effects)
    }

    /// Applies the entry at `at`, appends its effects, and returns the reply for the proposer. Entries must come in
    /// order; one that was already applied changes nothing. `lease_us` is for the session that the entry creates.
    pub fn apply_entry(
        &mut self,
        at: LogIndex,
        command: Command,
        lease_us: Option<u64>,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if at <= self.applied {
            return Reply::Refused(CommandRefusal::Applied);
        }
        self.applied = at;
        let begun = effects.len();
        let reply = self.dispatch(at, command, lease_us, effects);
        if let Err(why) = &reply {
            assert!(
                effects.len() == begun,
                "refused ({why}), but not without effect"
            );
        }
        if self.sessions.len() <= CHECKED_SESSIONS_MAX {
            debug_assert_eq!(invariants::check(self), Ok(()));
            debug_assert_eq!(self.indexes, Indexes::of(&self.sessions, &self.lockspaces));
        }
        reply.unwrap_or_else(Reply::Refused)
    }

    fn dispatch(
        &mut self,
        at: LogIndex,
        command: Command,
        lease_us: Option<u64>,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        match command {
            Command::ServerAdded {
                server,
                peer_endpoint,
                role,
            } => self.server_added(server, peer_endpoint, role, effects),
            Command::ServerRemoved { server } => self.server_removed(at, server, effects),
            Command::ServerStarted(started) => self.server_started(at, started, effects),
            Command::ServerLost { incarnation } => self.server_lost(at, incarnation, effects),
            Command::Join(join) => self.join(at, join, lease_us, effects),
            Command::Goodbye { session } => self.goodbye(session, effects),
            Command::Expire {
                session,
                why: Death::Evicted,
            } => self.evict(at, session, effects),
            Command::Expire { session, why } => self.expire(at, session, why, effects),
            Command::FenceResult { session, outcome } => {
                self.fence_result(session, outcome, effects)
            }
            Command::Replayed(replay) => self.replayed(replay, effects),
            Command::ReplayerFailed(replay) => self.replayer_failed(at, replay, effects),
            Command::OpenLockspace {
                session,
                name,
                options,
            } => self.open_lockspace(session, name, options, effects),
            Command::LeaveLockspace { session, lockspace } => {
                self.leave_lockspace(session, lockspace, effects)
            }
            Command::MoveSlot { slot, epoch, to } => self.move_slot(at, slot, epoch, to, effects),
            Command::Serving { by, slots } => self.serving(by, &slots, effects),
            Command::RecoverSlot { slot, epoch, to } => {
                self.recover_slot(at, slot, epoch, to, effects)
            }
            Command::SlotEpochExhausted { slot, epoch } => {
                self.slot_epoch_exhausted(at, slot, epoch, effects)
            }
            Command::ForceNewEpochs => self.force_new_epochs(at, effects),
            Command::SetDistrusted {
                machine,
                is_distrusted,
            } => {
                self.set_distrusted(machine, is_distrusted);
                Ok(Reply::Done)
            }
        }
    }

    /// Recovers from the permanent loss of a Raft majority: marks all servers as down and all sessions as dead. Lost
    /// log entries may have issued further epochs and ids, so these counters jump far ahead.
    fn force_new_epochs(
        &mut self,
        at: LogIndex,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, CommandRefusal> {
        let running: Vec<Master> = self.running().collect();
        for Master {
            server,
            incarnation,
        } in running
        {
            if let Some(known) = self.servers.get_mut(&server) {
                known.life = Life::Down;
            }
            effects.push(Effect::IncarnationLost {
                server,
                incarnation,
            });
        }
        self.force_epochs(at, FORCED_EPOCHS, effects);
        let live = self
            .sessions
            .iter()
            .filter(|(_, session)| session.is_live());
        let live: Vec<SessionId> = live.map(|(&id, _)| id).collect();
        for session in live {
            self.expire(at, session, Death::Forced, effects)?;
        }
        let SessionId(session) = self.session_next;
        self.session_next = SessionId(session.saturating_add(FORCED_SESSIONS));
        self.numbers.force(FORCED_GENERATIONS);
        Ok(Reply::Done)
    }
}
