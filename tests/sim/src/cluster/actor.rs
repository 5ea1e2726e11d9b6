//! The random workload of a client in the cluster simulator: its *actor* chooses the next lock operation, based on the
//! client's `Records` of its locks. There are few resources, so that clients contend.

use dlm_core::cluster::{ClusterOptions, Name};
use dlm_core::link::{BulkOperation, OperationKind};
use dlm_core::value::{Transfer, VALUE_BYTES_DEFAULT};
use dlm_core::{LockId, Mode, Owner, RequestFlags, ResourceName, Tick, ValueBlock};
use glock_core::session::Input;
use glock_core::session::Request;

use super::super::Random;
use super::records::Records;
use crate::checkers::Fact;

/// The number of lockspaces, and of resources in each.
const LOCKSPACES: usize = 2;
const RESOURCES: u64 = 2;

/// The maximum number of locks that a client holds or waits for.
const LOCKS_MAX: usize = 4;

/// The longest pause between two actions.
const PAUSE_US_MAX: u64 = 120_000;

/// The longest wait for a lock before a client gives up. Clients lock in no fixed order, so some deadlock.
const PATIENCE_US_MAX: u64 = 1_500_000;

/// The clients' mix of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// All lock operations.
    Any,
    /// Clients keep their locks and convert them, even into deadlock.
    Converts,
    /// Clients sometimes open and leave an extra lockspace, which ends when the last one leaves.
    Spaces,
    /// Clients run tasks that hold glocks, the locks that a node caches for its tasks.
    Glocks,
    /// Lockspaces require journal replay, and clients replay the journals of dead sessions.
    Journals,
}

impl Workload {
    /// Derives the mix from a seed.
    pub(super) const fn of(seed: u64) -> Self {
        match seed / 16 % 4 {
            3 => Self::Converts,
            2 => Self::Spaces,
            1 => Self::Glocks,
            _ => Self::Any,
        }
    }

    /// Returns how many of ten actions on a held lock convert it, and how many either convert or unlock it.
    const fn odds(self) -> (u64, u64) {
        match self {
            Self::Any | Self::Spaces | Self::Glocks | Self::Journals => (3, 5),
            Self::Converts => (8, 9),
        }
    }
}

/// Generates a client's operations.
#[derive(Clone, Copy, Debug)]
pub(super) struct Actor {
    workload: Workload,
    /// When the client acts next.
    pub(super) next: Tick,
    /// The client is releasing all its locks to close its session.
    leaving: bool,
    /// The run is ending, so the client requests no more locks.
    pub(super) finishing: bool,
    /// The number of value blocks generated so far. Each contains this count, so that no two are equal.
    value_count: u64,
}

impl Actor {
    pub(super) const fn new(now: Tick, workload: Workload) -> Self {
        Self {
            workload,
            next: now,
            leaving: false,
            finishing: false,
            value_count: 0,
        }
    }

    /// Resets the actor for a new session.
    pub(super) const fn reset(&mut self, now: Tick) {
        self.next = now;
        self.leaving = false;
    }

    /// Returns whether tasks may request glocks now.
    pub(super) fn has_glocks(&self, records: &Records) -> bool {
        let ready = records.joined && records.lockspaces.len() >= LOCKSPACES;
        self.workload == Workload::Glocks && ready && !self.finishing
    }

    /// Chooses the session's next input.
    pub(super) fn act(
        &mut self,
        now: Tick,
        random: &mut Random,
        records: &mut Records,
        facts: &mut Vec<Fact>,
    ) -> Option<Input> {
        self.next = now.plus(random.between(5_000, PAUSE_US_MAX));
        if !records.joined || records.waits_for_calls() {
            return None;
        }
        if records.lockspaces.len() < LOCKSPACES && !self.finishing {
            return Some(self.open_lockspace(records, facts));
        }
        if self.workload == Workload::Glocks {
            return None;
        }
        if self.workload == Workload::Spaces
            && let Some(input) = self.open_or_leave(random, records, facts)
        {
            return Some(input);
        }
        if !self.finishing && random.per_mille(4) {
            self.leaving = true;
        }
        if self.leaving && records.locks.is_empty() {
            return Some(Input::Goodbye);
        }
        let (kind, patience_us) = self.operation(now, random, records)?;
        let ticket = records.record_operation(now, &kind, patience_us, facts);
        Some(Input::Request(ticket, Request::Lock(kind)))
    }

    /// Sometimes opens the extra lockspace, or leaves it if the client has no locks in it.
    fn open_or_leave(
        self,
        random: &mut Random,
        records: &mut Records,
        facts: &mut Vec<Fact>,
    ) -> Option<Input> {
        if records.lockspaces.len() <= LOCKSPACES {
            let wants = !self.finishing && !self.leaving && random.per_mille(60);
            return wants.then(|| self.open_lockspace(records, facts));
        }
        let lockspace = records.unused().filter(|_| random.per_mille(200))?;
        Some(Input::Request(
            records.record_leave(facts),
            Request::Bulk(BulkOperation::LeaveLockspace { lockspace }),
        ))
    }

    /// Opens the next lockspace.
    fn open_lockspace(self, records: &mut Records, facts: &mut Vec<Fact>) -> Input {
        let text = format!("lockspace {}", records.lockspaces.len());
        let ticket = records.record_call(format!("opens {text}"), facts);
        let journals = ClusterOptions {
            replayed: true,
            ..ClusterOptions::default()
        };
        Input::Request(
            ticket,
            Request::Open {
                name: Name::new(text).expect("a name"),
                options: (self.workload == Workload::Journals).then_some(journals),
            },
        )
    }

    /// Chooses a lock operation, and how many microseconds the client will wait for it before it gives up.
    fn operation(
        &mut self,
        now: Tick,
        random: &mut Random,
        records: &mut Records,
    ) -> Option<(OperationKind, u64)> {
        let patience_us = random.between(50_000, PATIENCE_US_MAX);
        let kind = self
            .abandon_wait(now, random, records)
            .or_else(|| self.release_blocker(random, records))
            .or_else(|| self.random_operation(random, records))?;
        Some((kind, patience_us))
    }

    /// Abandons a wait that took too long, unless the run is finishing.
    fn abandon_wait(
        &self,
        now: Tick,
        random: &mut Random,
        records: &Records,
    ) -> Option<OperationKind> {
        let mut waits = records.locks.iter();
        let is_over = |since: Tick, us| now.since(since) > us && !self.finishing;
        let late = waits.find(|(_, own)| own.is_waiting() && is_over(own.since, own.patience_us));
        let (&lock, _) = late?;
        Some(if random.per_mille(600) {
            OperationKind::Cancel { lock }
        } else {
            unlock(lock, RequestFlags::FORCEUNLOCK, None)
        })
    }

    /// Releases or demotes a lock that blocks another request. A leaving client releases any lock.
    fn release_blocker(&mut self, random: &mut Random, records: &Records) -> Option<OperationKind> {
        let mut idle = records.locks.iter().filter(|(_, own)| own.is_idle());
        let releases_all = self.leaving && !self.finishing;
        let (&lock, own) = idle.find(|(_, own)| own.blocked || releases_all)?;
        let held = own.held()?;
        if !releases_all && !self.finishing && random.per_mille(700) {
            return None;
        }
        if !releases_all && !self.finishing && held.0 != Mode::Nl && random.per_mille(300) {
            return Some(self.convert(random, lock, held, Mode::Nl));
        }
        Some(self.unlock(random, lock, held))
    }

    /// Converts or unlocks a random idle lock, or requests a new one.
    fn random_operation(
        &mut self,
        random: &mut Random,
        records: &mut Records,
    ) -> Option<OperationKind> {
        if self.leaving || self.finishing {
            return None;
        }
        let idle = records.locks.iter().filter(|(_, own)| own.is_idle());
        let idle: Vec<(LockId, (Mode, bool))> = idle
            .filter_map(|(&lock, own)| Some((lock, own.held()?)))
            .collect();
        let wanted = random.below(10);
        // Of ten draws, those below `converts` convert, the others below `ends` unlock, and the rest request.
        let (converts, ends) = self.workload.odds();
        match random.pick(&idle) {
            Some((lock, held)) if wanted < converts => {
                let to = self.mode(random);
                Some(self.convert(random, lock, held, to))
            }
            Some((lock, held)) if wanted < ends => Some(self.unlock(random, lock, held)),
            _ if records.locks.len() < LOCKS_MAX => Some(self.request(random, records)),
            _ => None,
        }
    }

    /// Picks a mode, with PR and EX twice as likely as the others.
    fn mode(self, random: &mut Random) -> Mode {
        let modes = [
            Mode::Nl,
            Mode::Cr,
            Mode::Cw,
            Mode::Pr,
            Mode::Pr,
            Mode::Pw,
            Mode::Ex,
            Mode::Ex,
        ];
        random.pick(&modes).unwrap_or(Mode::Ex)
    }

    fn request(self, random: &mut Random, records: &mut Records) -> OperationKind {
        let mode = self.mode(random);
        let space = random.below(records.lockspaces.len() as u64) as usize;
        let name = format!("resource {}", random.below(RESOURCES));
        let mut flags = RequestFlags::empty();
        match random.below(20) {
            0..3 => {
                flags |= RequestFlags::NOQUEUE;
                let is_loud = random.per_mille(500);
                flags.set(RequestFlags::NOQUEUEBAST, is_loud);
                flags.set(RequestFlags::PATIENT, !is_loud);
            }
            3 => flags |= RequestFlags::HEADQUE,
            4 => flags |= RequestFlags::NOORDER,
            5 if mode == Mode::Nl => flags |= RequestFlags::EXPEDITE,
            6 => flags |= RequestFlags::ALTPR,
            7 => flags |= RequestFlags::ALTCW,
            _ => {}
        }
        flags.set(RequestFlags::VALBLK, random.per_mille(600));
        OperationKind::Request {
            lockspace: records.lockspaces[space],
            lock: records.new_lock(),
            name: ResourceName::new(name.as_bytes()).expect("a name"),
            mode,
            flags,
            owner: Owner(0),
        }
    }

    /// Builds a conversion with random flags. `from` is the held mode, and `has_value` says whether the lock was
    /// requested with a value block. Only such a lock reads or stores values.
    fn convert(
        &mut self,
        random: &mut Random,
        lock: LockId,
        (from, has_value): (Mode, bool),
        to: Mode,
    ) -> OperationKind {
        let mut flags = RequestFlags::empty();
        let writes = Transfer::of(Some(from), to) == Transfer::Write;
        let kind = random.below(12);
        match kind {
            0 => flags |= RequestFlags::NOQUEUE,
            1 => flags |= RequestFlags::NOQUEUE | RequestFlags::PATIENT,
            2..6 => flags |= RequestFlags::CONVDEADLK,
            6 if !from.is_down_to(to) => flags |= RequestFlags::QUECVT,
            7 if !writes => flags |= RequestFlags::ALTPR,
            8 if !writes => flags |= RequestFlags::ALTCW,
            _ => {}
        }
        let mut value = None;
        // Cases 7 and 8 may ask for an alternative mode. They leave the value block alone.
        if kind != 7 && kind != 8 {
            value = self.choose_value(random, (writes, has_value), &mut flags);
            // A lock keeps the flags of its last conversion. If it stayed in PW or EX with `IVVALBLK`, its unlock would
            // invalidate the value instead of storing one. So only conversions to weaker modes keep the flag.
            flags.set(
                RequestFlags::IVVALBLK,
                flags.contains(RequestFlags::IVVALBLK) && to < Mode::Pw,
            );
            flags.set(
                RequestFlags::VALBLK,
                value.is_some() || has_value && !writes,
            );
        }
        OperationKind::Convert {
            lock,
            mode: to,
            flags,
            owner: Owner(0),
            value,
        }
    }

    /// Builds an unlock. The pair is the held mode and whether the lock has a value block, as in `convert`.
    fn unlock(
        &mut self,
        random: &mut Random,
        lock: LockId,
        (from, has_value): (Mode, bool),
    ) -> OperationKind {
        let mut flags = RequestFlags::empty();
        let writes = matches!(from, Mode::Pw | Mode::Ex);
        let value = self.choose_value(random, (writes, has_value), &mut flags);
        unlock(lock, flags, value)
    }

    /// Chooses whether an operation stores a unique value, invalidates the value, or does neither, and sets `flags` to
    /// match. `writes` says whether the operation can change the value, and `has_value` whether the lock has a value
    /// block.
    fn choose_value(
        &mut self,
        random: &mut Random,
        (writes, has_value): (bool, bool),
        flags: &mut RequestFlags,
    ) -> Option<ValueBlock> {
        if !writes {
            return None;
        }
        match random.below(10) {
            0..5 if has_value => {
                *flags |= RequestFlags::VALBLK;
                self.value_count += 1;
                let mut bytes = [0; VALUE_BYTES_DEFAULT];
                bytes[..8].copy_from_slice(&random.draw().to_le_bytes());
                bytes[8..16].copy_from_slice(&self.value_count.to_le_bytes());
                Some(ValueBlock::new(&bytes).expect("the value fits a value block"))
            }
            5 => {
                *flags |= RequestFlags::IVVALBLK;
                None
            }
            _ => None,
        }
    }
}

const fn unlock(lock: LockId, flags: RequestFlags, value: Option<ValueBlock>) -> OperationKind {
    OperationKind::Unlock {
        lock,
        flags,
        value,
        quiet: false,
    }
}
