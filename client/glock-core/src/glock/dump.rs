//! Snapshots of a glock, and their text in the debugfs format that gfs2's tools read.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{self, Write};

use bitflags::bitflags;
use dlm_core::{Owner, Tick};

use super::flags::HolderFlags;
use super::parts::{GlockPhase, Why};
use super::{Glock, GlockName, State};

bitflags! {
    /// A glock's flags in a dump, in the order in which gfs2 prints their letters. The bit values are our own, and are
    /// part of the wire format.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub struct GlockFlags: u32 {
        /// `l`: a transition or the instantiation is in progress.
        const LOCKED = 1;
        /// `D`: a demotion is due.
        const DEMOTE = 1 << 1;
        /// `d`: a demotion is waiting for the minimum hold time to expire.
        const PENDING_DEMOTE = 1 << 2;
        /// `p`: a demotion is in progress.
        const DEMOTING = 1 << 3;
        /// `f`: dirty data is being written back.
        const SYNCING = 1 << 4;
        /// `i`: cached data is being dropped.
        const INVALIDATING = 1 << 5;
        /// `c`: the pending request can be cancelled.
        const MAY_CANCEL = 1 << 6;
        /// `q`: the glock has holders or waiters.
        const QUEUED = 1 << 7;
        /// `o`: the dump includes the glock's object.
        const OBJECT = 1 << 8;
        /// `b`: the pending request may wait for other nodes.
        const BLOCKING = 1 << 9;
        /// `n`: the object must be read in before use.
        const INSTANTIATE_NEEDED = 1 << 10;
        /// `N`: the object is being read in.
        const INSTANTIATING = 1 << 11;
        /// `C`: a cancel is in progress.
        const CANCELLING = 1 << 12;
    }
}

const GLOCK_LETTERS: [(GlockFlags, char); 13] = [
    (GlockFlags::LOCKED, 'l'),
    (GlockFlags::DEMOTE, 'D'),
    (GlockFlags::PENDING_DEMOTE, 'd'),
    (GlockFlags::DEMOTING, 'p'),
    (GlockFlags::SYNCING, 'f'),
    (GlockFlags::INVALIDATING, 'i'),
    (GlockFlags::MAY_CANCEL, 'c'),
    (GlockFlags::QUEUED, 'q'),
    (GlockFlags::OBJECT, 'o'),
    (GlockFlags::BLOCKING, 'b'),
    (GlockFlags::INSTANTIATE_NEEDED, 'n'),
    (GlockFlags::INSTANTIATING, 'N'),
    (GlockFlags::CANCELLING, 'C'),
];

const HOLDER_LETTERS: [(HolderFlags, char); 5] = [
    (HolderFlags::TRY, 't'),
    (HolderFlags::TRY_1CB, 'T'),
    (HolderFlags::ANY, 'A'),
    (HolderFlags::EXACT, 'E'),
    (HolderFlags::NOCACHE, 'c'),
];

impl GlockFlags {
    /// Formats the flags as gfs2's letters.
    #[must_use]
    pub fn letters(self) -> String {
        let set = GLOCK_LETTERS
            .iter()
            .filter(|(flag, _)| self.contains(*flag));
        set.map(|&(_, letter)| letter).collect()
    }
}

/// A snapshot of a glock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GlockDump {
    pub name: GlockName,
    /// The cached state.
    pub state: State,
    pub flags: GlockFlags,
    /// The target of the current transition, or the cached state if there is none.
    pub target: State,
    /// The target of the pending demotion request, if any.
    pub demanded: Option<State>,
    /// That request's age in microseconds.
    pub demanded_us: u64,
    /// The number of holders, plus one if the lock exists at the lock manager.
    pub references: u32,
    /// The minimum hold time, in milliseconds.
    pub hold_ms: u32,
    /// The granted holders, then the waiters in queue order.
    pub holders: Vec<HolderDump>,
}

/// A snapshot of a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HolderDump {
    /// The state it has or needs.
    pub state: State,
    pub flags: HolderFlags,
    /// False while the holder waits.
    pub granted: bool,
    /// Its task.
    pub owner: Owner,
    /// How long it has held or waited, in microseconds.
    pub age_us: u64,
}

impl GlockDump {
    /// Appends the `G:` line and an ` H:` line for each holder. `task` looks up a task's name.
    ///
    /// gfs2 prints the hold time in jiffies; here a jiffy is a millisecond. Journal and page counts belong to the
    /// object, so they are printed as 0. The task id replaces gfs2's process id.
    pub fn write<'a>(
        &self,
        task: impl Fn(Owner) -> Option<&'a str>,
        to: &mut impl Write,
    ) -> fmt::Result {
        let (state, name, target) = (self.state, self.name, self.target);
        let flags = self.flags.letters();
        // gfs2 prints EX if no demotion is pending.
        let demanded = self.demanded.unwrap_or(State::Ex);
        let (demanded_us, references, hold) = (self.demanded_us, self.references, self.hold_ms);
        writeln!(
            to,
            "G:  s:{state} n:{name} f:{flags} t:{target} d:{demanded}/{demanded_us} a:0 v:0 \
             r:{references} m:{hold} p:0"
        )?;
        for holder in &self.holders {
            let (state, owner) = (holder.state, holder.owner.0);
            let (letters, name) = (holder.letters(), task(holder.owner).unwrap_or("(none)"));
            writeln!(to, " H: s:{state} f:{letters} e:0 p:{owner} [{name}]")?;
        }
        Ok(())
    }
}

impl HolderDump {
    /// Formats the flags as gfs2's letters, in gfs2's order.
    #[must_use]
    pub fn letters(&self) -> String {
        let has = |flag| self.flags.contains(flag);
        let asked = HOLDER_LETTERS.iter().filter(|(flag, _)| has(*flag));
        let mut letters: String = asked.map(|&(_, letter)| letter).collect();
        letters.push(if self.granted { 'H' } else { 'W' });
        if has(HolderFlags::SKIP) {
            letters.push('s');
        }
        letters
    }
}

impl Glock {
    /// Takes a snapshot. The caller owns the objects, so it must set the `OBJECT` flag.
    #[must_use]
    pub fn dump(&self, now: Tick) -> GlockDump {
        let target = match self.phase {
            GlockPhase::Syncing(change) | GlockPhase::Invalidating(change) => change.to,
            GlockPhase::Asking(asking) => asking.change.to,
            GlockPhase::Idle | GlockPhase::Instantiating { .. } | GlockPhase::Lost(_) => self.state,
        };
        let holders = self.holders().map(|holder| HolderDump {
            state: holder.state,
            flags: holder.flags,
            granted: holder.granted,
            owner: holder.owner,
            age_us: now.since(holder.since),
        });
        let references = self.queue.holders.len() + usize::from(self.linked);
        GlockDump {
            name: self.name,
            state: self.state,
            flags: self.flags(now),
            target,
            demanded: self.demand.map(|demand| demand.to),
            demanded_us: self.demand.map_or(0, |demand| now.since(demand.since)),
            references: u32::try_from(references).unwrap_or(u32::MAX),
            hold_ms: u32::try_from(self.hold.now / 1000).unwrap_or(u32::MAX),
            holders: holders.collect(),
        }
    }

    fn flags(&self, now: Tick) -> GlockFlags {
        let due = self.demand.is_some_and(|demand| demand.is_due(now));
        let asking = match self.phase {
            GlockPhase::Asking(asking) => Some(asking),
            _ => None,
        };
        let why = match self.phase {
            GlockPhase::Syncing(change) | GlockPhase::Invalidating(change) => Some(change.why),
            _ => asking.map(|asking| asking.change.why),
        };
        let may_wait = asking.is_some_and(|asking| asking.may_wait);
        let busy = !matches!(self.phase, GlockPhase::Idle | GlockPhase::Lost(_));
        let pending = self.demand.is_some() && !due;
        let demoting = matches!(why, Some(Why::Demote | Why::Retry));
        let instantiating = matches!(self.phase, GlockPhase::Instantiating { .. });
        [
            (GlockFlags::LOCKED, busy),
            (GlockFlags::DEMOTE, due),
            (GlockFlags::PENDING_DEMOTE, pending),
            (GlockFlags::DEMOTING, demoting),
            (
                GlockFlags::SYNCING,
                matches!(self.phase, GlockPhase::Syncing(_)),
            ),
            (
                GlockFlags::INVALIDATING,
                matches!(self.phase, GlockPhase::Invalidating(_)),
            ),
            (GlockFlags::MAY_CANCEL, may_wait),
            (GlockFlags::QUEUED, !self.queue.holders.is_empty()),
            (GlockFlags::BLOCKING, may_wait),
            (GlockFlags::INSTANTIATE_NEEDED, !self.instantiated),
            (GlockFlags::INSTANTIATING, instantiating),
            (
                GlockFlags::CANCELLING,
                asking.is_some_and(|asking| asking.cancelled),
            ),
        ]
        .into_iter()
        .filter_map(|(flag, set)| set.then_some(flag))
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::super::{HoldTime, HolderId, Input};
    use super::*;

    #[test]
    fn a_glock_with_a_waiting_writer_is_dumped_in_the_gfs2_format() {
        let mut glock = Glock::new(GlockName::inode(0x102ab), HoldTime::GFS2);
        let enqueue = Input::Enqueue {
            holder: HolderId(1),
            state: State::Ex,
            flags: HolderFlags::NOCACHE,
            owner: Owner(7),
        };
        glock.step(Tick(5), enqueue, &mut Vec::new());
        let task = |owner| (owner == Owner(7)).then_some("writer");
        let mut text = String::new();
        glock.dump(Tick(9)).write(task, &mut text).unwrap();
        assert_eq!(
            text,
            "G:  s:UN n:2/102ab f:lcqbn t:EX d:EX/0 a:0 v:0 r:1 m:200 p:0\n H: s:EX f:cW e:0 p:7 [writer]\n"
        );
        // glocktop's fixed columns: the state starts at column 6 of the line.
        assert_eq!(&text[6..8], "UN");
    }

    #[test]
    fn every_flag_has_its_letter_in_gfs2s_order() {
        assert_eq!(GlockFlags::all().letters(), "lDdpficqobnNC");
        let mut holder = HolderDump {
            state: State::Sh,
            flags: HolderFlags::all(),
            granted: true,
            owner: Owner(0),
            age_us: 0,
        };
        assert_eq!(holder.letters(), "tTAEcHs");
        (holder.flags, holder.granted) = (HolderFlags::empty(), false);
        assert_eq!(holder.letters(), "W");
        // glocktop reads the first `p` in a holder's line as the process id field.
        assert!(!HOLDER_LETTERS.iter().any(|&(_, letter)| letter == 'p'));
    }
}
