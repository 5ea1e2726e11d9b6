//! The table of the network faults that are injected into a lock server: which links between servers and sessions are
//! partitioned, delayed or lossy, and until when. It does no I/O, and each step is given the time.

use std::collections::BTreeMap;

use dlm_core::Tick;
use glockwork_proto::fault_injection::{ActiveFault, Fault, FaultKind, Healing, Injection, Member};
use thiserror::Error;

/// The maximum number of active faults, counting each direction separately. They are scanned for every chunk of bytes.
/// Splitting the largest cluster in half needs a few hundred.
pub const FAULTS_MAX: usize = 1024;

/// The injection would exceed [`FAULTS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("there are {FAULTS_MAX} injected faults already; end some with dlm fault heal")]
pub struct FaultsFull;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultInput {
    /// Adds a fault, replacing any of the same kind on the same link.
    Inject(Injection),
    /// Removes faults.
    Heal(Healing),
    /// Time has passed.
    Time,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultOutput {
    Began(ActiveFault),
    /// The fault was healed, was replaced or expired.
    Ended(ActiveFault),
    /// Nothing was injected.
    Refused(FaultsFull),
}

/// The effect of the worst fault on the bytes in one direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Passage {
    /// Bytes pass.
    Free,
    /// Bytes are delayed.
    Late {
        /// In microseconds.
        us: u64,
    },
    /// Bytes are blocked, but connecting works.
    Stalled,
    /// Bytes are blocked, and so is connecting.
    Cut,
    /// Bytes are dropped, and connecting is blocked.
    Lost,
}

impl Passage {
    /// Returns whether bytes are blocked without being dropped.
    #[must_use]
    pub const fn holds(self) -> bool {
        matches!(self, Self::Stalled | Self::Cut)
    }

    /// Returns whether a connection can be established.
    #[must_use]
    pub const fn connects(self) -> bool {
        !matches!(self, Self::Cut | Self::Lost)
    }
}

impl From<Fault> for Passage {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Delay { us } => Self::Late { us },
            Fault::Stall => Self::Stalled,
            Fault::Cut => Self::Cut,
            Fault::Drop => Self::Lost,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    from: Member,
    to: Member,
    kind: FaultKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    fault: Fault,
    until: Option<Tick>,
}

/// The active faults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults(BTreeMap<Key, Entry>);

impl Faults {
    /// Applies an input at time `now`, and appends the results to `outputs`.
    pub fn step(&mut self, now: Tick, input: FaultInput, outputs: &mut Vec<FaultOutput>) {
        self.expire(now, outputs);
        match input {
            FaultInput::Inject(injection) => self.inject(now, injection, outputs),
            FaultInput::Heal(healing) => {
                let ended = |key: &Key| match &healing.link {
                    None => true,
                    Some((one, other)) => {
                        let pair = (&key.from, &key.to);
                        pair == (one, other) || pair == (other, one)
                    }
                };
                self.end(now, |key, _| ended(key), outputs);
            }
            FaultInput::Time => {}
        }
    }

    /// Returns when the next fault expires.
    #[must_use]
    pub fn deadline(&self) -> Option<Tick> {
        self.0.values().filter_map(|entry| entry.until).min()
    }

    /// Returns how the faults affect bytes from one server or session to another.
    #[must_use]
    pub fn passage(&self, from: &Member, to: &Member) -> Passage {
        let hit = |key: &Key| key.from.covers(from) && key.to.covers(to);
        let hits = self.0.iter().filter(|(key, _)| hit(key));
        let passages = hits.map(|(_, entry)| Passage::from(entry.fault));
        passages.max().unwrap_or(Passage::Free)
    }

    /// Returns all faults, with their remaining time at `now`.
    #[must_use]
    pub fn list(&self, now: Tick) -> Vec<ActiveFault> {
        let entries = self.0.iter();
        entries
            .map(|(key, entry)| active(key, *entry, now))
            .collect()
    }

    fn inject(&mut self, now: Tick, injection: Injection, outputs: &mut Vec<FaultOutput>) {
        let Injection {
            from,
            to,
            one_way,
            fault,
            for_us,
            here_only: _,
        } = injection;
        let kind = fault.kind();
        let back = (!one_way).then(|| Key {
            from: to.clone(),
            to: from.clone(),
            kind,
        });
        let keys = [Some(Key { from, to, kind }), back];
        let keys: Vec<Key> = keys.into_iter().flatten().collect();
        let new = keys.iter().filter(|key| !self.0.contains_key(key)).count();
        if self.0.len() + new > FAULTS_MAX {
            outputs.push(FaultOutput::Refused(FaultsFull));
            return;
        }
        let until = for_us.map(|us| now.plus(us));
        let entry = Entry { fault, until };
        for key in keys {
            outputs.push(FaultOutput::Began(active(&key, entry, now)));
            if let Some(before) = self.0.insert(key.clone(), entry) {
                outputs.push(FaultOutput::Ended(active(&key, before, now)));
            }
        }
        self.expire(now, outputs);
    }

    fn expire(&mut self, now: Tick, outputs: &mut Vec<FaultOutput>) {
        let over = |entry: &Entry| entry.until.is_some_and(|until| until <= now);
        self.end(now, |_, entry| over(entry), outputs);
    }

    fn end(
        &mut self,
        now: Tick,
        ends: impl Fn(&Key, &Entry) -> bool,
        outputs: &mut Vec<FaultOutput>,
    ) {
        self.0.retain(|key, entry| {
            let ends = ends(key, entry);
            if ends {
                outputs.push(FaultOutput::Ended(active(key, *entry, now)));
            }
            !ends
        });
    }
}

fn active(key: &Key, entry: Entry, now: Tick) -> ActiveFault {
    ActiveFault {
        from: key.from.clone(),
        to: key.to.clone(),
        fault: entry.fault,
        left_us: entry.until.map(|until| until.since(now)),
    }
}
