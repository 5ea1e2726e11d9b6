//! The random workload of a client in the cluster simulator: its *actor* chooses the next lock operation, based on the
//! client's record of its locks (the `Book`). There are few resources, so that clients contend.

use dlm_core::cluster::{ClusterOptions, Name};
use dlm_core::link::{EverywhereKind, OperationKind};
use dlm_core::value::{Transfer, VALUE_BYTES_DEFAULT};
use dlm_core::{LockId, Mode, Owner, RequestFlags, ResourceName, Tick, ValueBlock};
use glock_core::session::Input;

use super::super::Random;
use super::book::Book;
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
pub enum Taste {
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

impl Taste {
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
    const fn acts(self) -> (u64, u64) {
        match self {
            Self::Any | Self::Spaces | Self::Glocks | Self::Journals => (3, 5),
            Self::Converts => (8, 9),
        }
    }
}

/// Generates a client's operations.
#[derive(Clone, Copy, Debug)]
pub(super) struct Actor {
    taste: Taste,
    /// When the client acts next.
    pub(super) next: Tick,
    /// The client is releasing all its locks to close its session.
    leaving: bool,
    /// The run is ending, so the client requests no more locks.
    pub(super) finishing: bool,
    /// The number of value blocks generated so far. Each contains this count, so that no two are equal.
    values: u64,
}

impl Actor {
    pub(super) const fn new(now: Tick, taste: Taste) -> Self {
        Self {
            taste,
            next: now,
            leaving: false,
            finishing: false,
            values: 0,
        }
    }

    /// Resets the actor for a new session.
    pub(super) const fn begins(&mut self, now: Tick) {
        self.next = now;
        self.leaving = false;
    }

    /// Returns whether tasks may request glocks now.
    pub(super) fn has_glocks(&self, book: &Book) -> bool {
        let ready = book.joined && book.spaces.len() >= LOCKSPACES;
        self.taste == Taste::Glocks && ready && !self.finishing
    }

    /// Chooses the session's next input.
    pub(super) fn act(
        &mut self,
        now: Tick,
        random: &mut Random,
        book: &mut Book,
        facts: &mut Vec<Fact>,
    ) -> Option<Input> {
        self.next = now.plus(random.between(5_000, PAUSE_US_MAX));
        if !book.joined || book.waits_for_calls() {
            return None;
        }
        if book.spaces.len() < LOCKSPACES && !self.finishing {
            return Some(self.opens(book, facts));
        }
        if self.taste == Taste::Glocks {
            return None;
        }
        if self.taste == Taste::Spaces
            && let Some(input) = self.comes_and_goes(random, book, facts)
        {
            return Some(input);
        }
        if !self.finishing && random.per_mille(4) {
            self.leaving = true;
        }
        if self.leaving && book.locks.is_empty() {
            return Some(Input::Goodbye);
        }
        let (kind, patience_us) = self.operation(now, random, book)?;
        let ticket = book.asks(now, &kind, patience_us, facts);
        Some(Input::Operate { ticket, kind })
    }

    /// Sometimes opens the extra lockspace, or leaves it if the client has no locks in it.
    fn comes_and_goes(
        self,
        random: &mut Random,
        book: &mut Book,
        facts: &mut Vec<Fact>,
    ) -> Option<Input> {
        if book.spaces.len() <= LOCKSPACES {
            let wants = !self.finishing && !self.leaving && random.per_mille(60);
            return wants.then(|| self.opens(book, facts));
        }
        let lockspace = book.unused().filter(|_| random.per_mille(200))?;
        Some(Input::Everywhere {
            ticket: book.leaves(facts),
            kind: EverywhereKind::LeaveLockspace { lockspace },
        })
    }

    /// Opens the next lockspace.
    fn opens(self, book: &mut Book, facts: &mut Vec<Fact>) -> Input {
        let text = format!("lockspace {}", book.spaces.len());
        let ticket = book.called(format!("opens {text}"), facts);
        let journals = ClusterOptions {
            replayed: true,
            ..ClusterOptions::default()
        };
        Input::OpenLockspace {
            ticket,
            name: Name::new(text).expect("a name"),
            options: (self.taste == Taste::Journals).then_some(journals),
        }
    }

    /// Chooses a lock operation, and how many microseconds the client will wait for it before it gives up.
    fn operation(
        &mut self,
        now: Tick,
        random: &mut Random,
        book: &mut Book,
    ) -> Option<(OperationKind, u64)> {
        let patience_us = random.between(50_000, PATIENCE_US_MAX);
        let kind = self
            .gives_up(now, random, book)
            .or_else(|| self.gives_way(random, book))
            .or_else(|| self.wants_more(random, book))?;
        Some((kind, patience_us))
    }

    /// Abandons a wait that took too long, unless the run is finishing.
    fn gives_up(&self, now: Tick, random: &mut Random, book: &Book) -> Option<OperationKind> {
        let mut waits = book.locks.iter();
        let is_over = |since: Tick, us| now.since(since) > us && !self.finishing;
        let late = waits.find(|(_, mine)| mine.waits() && is_over(mine.since, mine.patience_us));
        let (&lock, _) = late?;
        Some(if random.per_mille(600) {
            OperationKind::Cancel { lock }
        } else {
            unlock(lock, RequestFlags::FORCEUNLOCK, None)
        })
    }

    /// Releases or demotes a lock that blocks another request. A leaving client releases any lock.
    fn gives_way(&mut self, random: &mut Random, book: &Book) -> Option<OperationKind> {
        let mut idle = book.locks.iter().filter(|(_, mine)| mine.is_idle());
        let all = self.leaving && !self.finishing;
        let (&lock, mine) = idle.find(|(_, mine)| mine.blocked || all)?;
        let held = mine.held()?;
        if !all && !self.finishing && random.per_mille(700) {
            return None;
        }
        if !all && !self.finishing && held.0 != Mode::Nl && random.per_mille(300) {
            return Some(self.convert(random, lock, held, Mode::Nl));
        }
        Some(self.unlock(random, lock, held))
    }

    /// Converts or unlocks a random idle lock, or requests a new one.
    fn wants_more(&mut self, random: &mut Random, book: &mut Book) -> Option<OperationKind> {
        if self.leaving || self.finishing {
            return None;
        }
        let idle = book.locks.iter().filter(|(_, mine)| mine.is_idle());
        let idle: Vec<(LockId, (Mode, bool))> = idle
            .filter_map(|(&lock, mine)| Some((lock, mine.held()?)))
            .collect();
        let wanted = random.below(10);
        // Of ten draws, those below `converts` convert, the others below `ends` unlock, and the rest request.
        let (converts, ends) = self.taste.acts();
        match random.pick(&idle) {
            Some((lock, held)) if wanted < converts => {
                let to = self.mode(random);
                Some(self.convert(random, lock, held, to))
            }
            Some((lock, held)) if wanted < ends => Some(self.unlock(random, lock, held)),
            _ if book.locks.len() < LOCKS_MAX => Some(self.request(random, book)),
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

    fn request(self, random: &mut Random, book: &mut Book) -> OperationKind {
        let mode = self.mode(random);
        let space = random.below(book.spaces.len() as u64) as usize;
        let name = format!("resource {}", random.below(RESOURCES));
        let mut flags = RequestFlags::empty();
        match random.below(20) {
            0..3 => {
                flags |= RequestFlags::NOQUEUE;
                flags.set(RequestFlags::NOQUEUEBAST, random.per_mille(500));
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
            lockspace: book.spaces[space],
            lock: book.new_lock(),
            name: ResourceName::new(name.as_bytes()).expect("a name"),
            mode,
            flags,
            owner: Owner(0),
        }
    }

    /// Builds a conversion with random flags. `from` is the held mode, and `values` says whether the lock was requested
    /// with a value block. Only such a lock reads or stores values.
    fn convert(
        &mut self,
        random: &mut Random,
        lock: LockId,
        (from, values): (Mode, bool),
        to: Mode,
    ) -> OperationKind {
        let mut flags = RequestFlags::empty();
        let writes = Transfer::of(Some(from), to) == Transfer::Write;
        let kind = random.below(12);
        match kind {
            0..2 => flags |= RequestFlags::NOQUEUE,
            2..6 => flags |= RequestFlags::CONVDEADLK,
            6 if !from.is_down_to(to) => flags |= RequestFlags::QUECVT,
            7 if !writes => flags |= RequestFlags::ALTPR,
            8 if !writes => flags |= RequestFlags::ALTCW,
            _ => {}
        }
        let mut value = None;
        // Cases 7 and 8 may ask for an alternative mode. They leave the value block alone.
        if kind != 7 && kind != 8 {
            value = self.values(random, (writes, values), &mut flags);
            // A lock keeps the flags of its last conversion. If it stayed in PW or EX with `IVVALBLK`, its unlock would
            // invalidate the value instead of storing one. So only conversions to weaker modes keep the flag.
            flags.set(
                RequestFlags::IVVALBLK,
                flags.contains(RequestFlags::IVVALBLK) && to < Mode::Pw,
            );
            flags.set(RequestFlags::VALBLK, value.is_some() || values && !writes);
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
        (from, values): (Mode, bool),
    ) -> OperationKind {
        let mut flags = RequestFlags::empty();
        let writes = matches!(from, Mode::Pw | Mode::Ex);
        let value = self.values(random, (writes, values), &mut flags);
        unlock(lock, flags, value)
    }

    /// Chooses whether an operation stores a unique value, invalidates the value, or does neither, and sets `flags` to
    /// match. `writes` says whether the operation can change the value, and `values` whether the lock has a value
    /// block.
    fn values(
        &mut self,
        random: &mut Random,
        (writes, values): (bool, bool),
        flags: &mut RequestFlags,
    ) -> Option<ValueBlock> {
        if !writes {
            return None;
        }
        match random.below(10) {
            0..5 if values => {
                *flags |= RequestFlags::VALBLK;
                self.values += 1;
                let mut bytes = [0; VALUE_BYTES_DEFAULT];
                bytes[..8].copy_from_slice(&random.draw().to_le_bytes());
                bytes[8..16].copy_from_slice(&self.values.to_le_bytes());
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
