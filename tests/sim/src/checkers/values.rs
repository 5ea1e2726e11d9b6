//! Checks the reads of lock value blocks in the history of a simulated run. Times are indices into that history.
//!
//! **A valid read** must return the last store that completed before the read was requested, or a later store, even a
//! pending one. Only PW and EX locks store, and they exclude each other, so stores take effect in request order.
//!
//! **A read of no value** (empty or all zeros) is correct if the resource may have had no locks since that last store,
//! because a resource forgets its value with its last lock. The checker is sure that a lock exists only from when its
//! session receives the grant until the session requests an unlock or ends.
//!
//! **A read of an invalid value** is correct if one of these may have happened since that last store:
//!
//! - An operation invalidated the value with `IVVALBLK`.
//! - A session ended that held or wanted PW or EX. The servers remove (*purge*) a dead session's locks only later, and
//!   may grant its pending requests until then.
//! - The resource's *slot* (hash partition) lost its master. The next master recovers the slot from the locks that the
//!   sessions report (*claim*), and a value that no session can confirm becomes invalid.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::{Mode, RequestFlags, Status};

use super::exclusion::KnownLocks;
use super::{ClientId, End, Fact, History, Lock, Resource, Stored, Ticket, Violation, Want};

const PROPERTY: &str = "values";

#[derive(Clone, Debug)]
struct Store {
    value: Vec<u8>,
    by: (Lock, Ticket),
    /// The index of the request in the history.
    asked: usize,
    /// The index of the reply, or `None` if the store is pending.
    done: Option<usize>,
    /// The store may have left the value invalid instead. Either it was pending when its session claimed, so that the
    /// recovery decided its outcome, or its lock may still have had `IVVALBLK` from an earlier operation.
    unsure: bool,
}

/// Whether a lock has `IVVALBLK` from its last request or conversion. After a failed try, the checker cannot always
/// tell, and sets only `perhaps`.
#[derive(Clone, Copy, Debug, Default)]
struct InvalidateFlag {
    surely: bool,
    perhaps: bool,
}

/// The history of one resource's value. Times are indices into the history.
#[derive(Clone, Debug, Default)]
struct Value {
    stores: Vec<Store>,
    /// The times at which the value may have become invalid, each with the invalidating operation, if any.
    invalidations: Vec<(usize, Option<(Lock, Ticket)>)>,
    /// The last time at which the resource may have had no locks.
    empty: usize,
}

impl Value {
    /// Returns the last store that completed before `asked`. A read requested then must see it or a later one.
    fn settled(&self, asked: usize) -> Option<&Store> {
        let done = |store: &&Store| store.done.is_some_and(|done| done < asked);
        self.stores.iter().rev().find(done)
    }

    /// Returns whether a read requested at `asked` may return `read`. `recoveries` has the end of each recovery of the
    /// resource's slot.
    fn allows(&self, read: &Stored, asked: usize, recoveries: &[usize]) -> bool {
        let last = self.settled(asked);
        let settled = last.map(|store| store.asked);
        // Whether an event at `index` can still affect the read, because no completed store came after it.
        let after = |index: usize| settled.is_none_or(|settled| settled <= index);
        match read {
            Stored::NotValid => {
                let unsure = last.is_some_and(|store| store.unsure);
                let invalidations = self.invalidations.iter().map(|(time, _)| time);
                unsure || invalidations.chain(recoveries).any(|&time| after(time))
            }
            Stored::Valid(bytes) => {
                let is_initial = bytes.iter().all(|&byte| byte == 0) && after(self.empty);
                let mut stores = self.stores.iter();
                is_initial || stores.any(|store| store.value == *bytes && after(store.asked))
            }
        }
    }
}

/// The checker's state while it reads a history.
struct Reader<'a> {
    history: &'a History,
    known_locks: KnownLocks,
    values: BTreeMap<&'a Resource, Value>,
    /// Locks that certainly exist.
    existing: BTreeMap<&'a Resource, BTreeSet<Lock>>,
    lifetimes: Lifetimes,
    /// For each recovery of a slot, the time until which it explains an invalid value.
    recoveries: BTreeMap<u32, Vec<usize>>,
    /// Pending operations, with their start times.
    asked: BTreeMap<(Lock, Ticket), (usize, &'a Want)>,
    /// The `IVVALBLK` flag from each lock's last request or conversion.
    flags_now: BTreeMap<Lock, InvalidateFlag>,
    /// For each pending request or conversion, the flag that its lock had before. A failed try may leave it set.
    flags_before: BTreeMap<(Lock, Ticket), InvalidateFlag>,
}

/// Reports the first read of an impossible value.
pub fn check(history: &History) -> Result<(), Violation> {
    let mut reader = Reader {
        history,
        known_locks: KnownLocks::default(),
        values: BTreeMap::new(),
        existing: BTreeMap::new(),
        recoveries: BTreeMap::new(),
        lifetimes: Lifetimes::of(history),
        asked: BTreeMap::new(),
        flags_now: BTreeMap::new(),
        flags_before: BTreeMap::new(),
    };
    for (index, entry) in history.entries().iter().enumerate() {
        let read = reader.before(index, &entry.fact);
        if let Some((resource, text)) = read {
            return Err(Violation::new(PROPERTY, entry.at, Some(resource), text));
        }
        reader.known_locks.apply(&entry.fact);
        reader.after(index, &entry.fact);
    }
    Ok(())
}

/// When sessions began, ended, and were purged by the last server, as indices into the history.
#[derive(Clone, Debug, Default)]
struct Lifetimes {
    began: BTreeMap<ClientId, usize>,
    gone: BTreeMap<ClientId, usize>,
    purged: BTreeMap<ClientId, usize>,
    /// When each slot was served again.
    served: BTreeMap<u32, Vec<usize>>,
}

impl Lifetimes {
    fn of(history: &History) -> Self {
        let mut lifetimes = Self::default();
        let mut sessions = BTreeMap::new();
        for (index, entry) in history.entries().iter().enumerate() {
            if let Some(gone) = entry.fact.gone() {
                lifetimes.gone.entry(gone).or_insert(index);
            }
            match &entry.fact {
                Fact::Joined { client, session } => {
                    sessions.insert(*session, *client);
                    lifetimes.began.insert(*client, index);
                }
                Fact::Purged { session } => {
                    let purged = sessions.get(session).map(|client| (*client, index));
                    lifetimes.purged.extend(purged);
                }
                Fact::Served { slot } => lifetimes.served.entry(*slot).or_default().push(index),
                _ => {}
            }
        }
        lifetimes
    }

    fn purged(&self, client: ClientId) -> usize {
        self.purged.get(&client).copied().unwrap_or(usize::MAX)
    }

    /// Returns until when a recovery of `slot` that begins at `index` explains an invalid value. A session that ends
    /// before the slot is served again may not have claimed, so its locks are unknown until the servers purge it.
    fn unknown_until(&self, slot: u32, index: usize) -> usize {
        let mut served = self.served.get(&slot).into_iter().flatten();
        let served = served.find(|served| **served > index).copied();
        let served = served.unwrap_or(usize::MAX);
        let gone = self.gone.iter().filter(|(client, gone)| {
            let began = self.began.get(client);
            began.is_some_and(|began| *began < index) && **gone < served
        });
        let purged = gone.map(|(client, _)| self.purged(*client));
        purged.max().unwrap_or(index).max(index)
    }
}

impl<'a> Reader<'a> {
    /// Processes a fact before it is applied to `known_locks`. Returns the violation if it is an impossible read.
    fn before(&mut self, index: usize, fact: &'a Fact) -> Option<(&'a Resource, String)> {
        match fact {
            Fact::Asked { lock, ticket, .. } => self.operation_began(index, *lock, *ticket, fact),
            Fact::Ended { lock, ticket, end } => {
                return self.operation_ended(index, *lock, *ticket, end);
            }
            Fact::Recovered { slot, .. } => {
                let until = self.lifetimes.unknown_until(*slot, index);
                self.recoveries.entry(*slot).or_default().push(until);
            }
            Fact::Claimed { client, slot } => self.claims(*client, *slot),
            _ => {}
        }
        if let Some(gone) = fact.gone() {
            self.session_ended(index, gone);
        }
        None
    }

    /// Records the start of an operation, and the store or invalidation that it may cause.
    fn operation_began(&mut self, index: usize, lock: Lock, ticket: Ticket, fact: &'a Fact) {
        let Fact::Asked {
            want, flags, value, ..
        } = fact
        else {
            return;
        };
        self.asked.insert((lock, ticket), (index, want));
        // A lock keeps the flags of its last request or conversion, and an unlock adds its own, as in fs/dlm
        // (`lkb_exflags`). With IVVALBLK in either, the unlock invalidates the value and stores nothing. A failed
        // conversion also leaves its flags if it reached the lock. A try on an unserved slot fails earlier and leaves
        // the lock unchanged.
        let has_flag = flags.contains(RequestFlags::IVVALBLK);
        let mut invalidates = InvalidateFlag {
            surely: has_flag,
            perhaps: has_flag,
        };
        match want {
            Want::Request { .. } | Want::Convert { .. } => {
                let before = self.flags_now.insert(lock, invalidates).unwrap_or_default();
                self.flags_before.insert((lock, ticket), before);
            }
            Want::Unlock => {
                let before = self.flags_now.get(&lock).copied().unwrap_or_default();
                invalidates.surely |= before.surely;
                invalidates.perhaps |= before.perhaps;
            }
            Want::Cancel => {}
        }
        let held = self.known_locks.0.get(&lock).and_then(|known| known.mode);
        let Some(resource) = self.history.resource(lock) else {
            return;
        };
        let of = self.values.entry(resource).or_default();
        if !writes(held, want) {
            return;
        }
        if invalidates.surely {
            of.invalidations.push((index, Some((lock, ticket))));
        } else if let (true, Some(value)) = (flags.contains(RequestFlags::VALBLK), value) {
            of.stores.push(Store {
                value: value.clone(),
                by: (lock, ticket),
                asked: index,
                done: None,
                unsure: invalidates.perhaps,
            });
        } else if invalidates.perhaps {
            of.invalidations.push((index, Some((lock, ticket))));
        }
    }

    /// Records the result of an operation. Returns the resource and an error text if it read an impossible value.
    fn operation_ended(
        &mut self,
        index: usize,
        lock: Lock,
        ticket: Ticket,
        end: &End,
    ) -> Option<(&'a Resource, String)> {
        let (asked, _) = self.asked.remove(&(lock, ticket))?;
        let before = self.flags_before.remove(&(lock, ticket));
        if let (Status::TryFailed, Some(before)) = (end.status, before) {
            let invalidates = self.flags_now.entry(lock).or_default();
            invalidates.surely &= before.surely;
            invalidates.perhaps |= before.perhaps;
        }
        let resource = self.history.resource(lock)?;
        let value = self.values.entry(resource).or_default();
        let store = value
            .stores
            .iter()
            .position(|store| store.by == (lock, ticket));
        let done = matches!(end.status, Status::Granted | Status::Unlocked);
        if let Some(store) = store.filter(|_| done) {
            value.stores[store].done = Some(index);
        } else if !done {
            // A failed operation leaves the value unchanged.
            value.stores.retain(|store| store.by != (lock, ticket));
            value
                .invalidations
                .retain(|(_, by)| *by != Some((lock, ticket)));
        }
        let read = end.value.as_ref()?;
        let slot = resource.slot();
        let recoveries = self.recoveries.get(&slot).map_or(&[][..], Vec::as_slice);
        let allowed = value.allows(read, asked, recoveries);
        let last = value.settled(asked).map(|store| &store.value);
        let text = format!("{lock:?} read {read:?}; what was stored before is {last:?}");
        (!allowed).then_some((resource, text))
    }

    /// Marks a session's pending stores in a slot as unsure, because they become part of the recovery.
    fn claims(&mut self, client: ClientId, slot: u32) {
        for (resource, value) in &mut self.values {
            if resource.slot() != slot {
                continue;
            }
            let stores = value.stores.iter_mut();
            let theirs = stores.filter(|store| store.by.0.client == client);
            for store in theirs.filter(|store| store.done.is_none()) {
                store.unsure = true;
            }
        }
    }

    /// Records that the values an ended session may have been writing may be invalid. Released locks do not count.
    fn session_ended(&mut self, index: usize, gone: ClientId) {
        let wrote = |mode: Option<Mode>| matches!(mode, Some(Mode::Pw | Mode::Ex));
        for (lock, known) in &self.known_locks.0 {
            let pending = self.asked.iter().any(|((of, _), (_, want))| {
                let wanted = match want {
                    Want::Request { mode, .. } | Want::Convert { mode } => Some(*mode),
                    Want::Unlock | Want::Cancel => None,
                };
                of == lock && wrote(wanted)
            });
            let wrote = wrote(known.mode) || pending;
            if lock.client != gone || !wrote {
                continue;
            }
            let until = if pending {
                self.lifetimes.purged(gone).max(index)
            } else {
                index
            };
            if let Some(resource) = self.history.resource(*lock) {
                let value = self.values.entry(resource).or_default();
                value.invalidations.push((until, None));
            }
        }
        self.asked.retain(|(lock, _), _| lock.client != gone);
    }

    /// Updates which resources may have no locks after a fact.
    fn after(&mut self, index: usize, fact: &Fact) {
        if let Some(lock) = fact.lock() {
            let Some(resource) = self.history.resource(lock) else {
                return;
            };
            let known = self.known_locks.0.get(&lock);
            let existing = self.existing.entry(resource).or_default();
            if known.is_some_and(|known| known.relied_mode().is_some()) {
                existing.insert(lock);
            } else {
                existing.remove(&lock);
            }
            self.update_empty(index, resource);
        } else if let Some(gone) = fact.gone() {
            let of_resources = self.existing.values_mut();
            of_resources.for_each(|existing| existing.retain(|lock| lock.client != gone));
            let resources: Vec<&Resource> = self.values.keys().copied().collect();
            for resource in resources {
                self.update_empty(index, resource);
            }
        }
    }

    /// Updates `Value::empty`, the last time at which the resource may have had no locks.
    fn update_empty(&mut self, index: usize, resource: &'a Resource) {
        let existing = self.existing.get(resource);
        let existing = existing.is_some_and(|existing| !existing.is_empty());
        let value = self.values.entry(resource).or_default();
        // `usize::MAX` means still empty. The next fact that shows a lock ends the interval.
        if !existing {
            value.empty = usize::MAX;
        } else if value.empty == usize::MAX {
            value.empty = index;
        }
    }
}

/// Returns whether an operation stores its value block: from PW or EX, unless it converts up.
fn writes(held: Option<Mode>, want: &Want) -> bool {
    match (held, want) {
        (Some(Mode::Pw), Want::Convert { mode }) => *mode != Mode::Ex,
        (Some(Mode::Ex), Want::Convert { .. }) | (Some(Mode::Pw | Mode::Ex), Want::Unlock) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use dlm_core::{SessionId, Token};

    use super::super::tests::Story;
    use super::*;

    /// Builds a history in which a value was stored and an NL lock keeps the resource alive.
    fn stored() -> Story {
        let mut story = Story::new();
        story.granted(9, Mode::Nl, 1);
        story.granted(1, Mode::Ex, 2);
        let unlock = story.stores(1, Some(b"one"));
        story.end_without(1, unlock);
        story
    }

    fn valid(bytes: &[u8]) -> Stored {
        Stored::Valid(bytes.to_vec())
    }

    #[test]
    fn a_read_must_return_the_stored_value() {
        for (read, good) in [
            (valid(b"one"), true),
            (valid(b"two"), false),
            (valid(&[0; 3]), false),
            (Stored::NotValid, false),
        ] {
            let mut story = stored();
            story.reads(2, Mode::Pr, read.clone());
            assert_eq!(check(&story.history).is_ok(), good, "{read:?}");
        }
    }

    #[test]
    fn an_older_value_does_not_come_back() {
        let mut story = stored();
        story.granted(3, Mode::Pw, 3);
        let second = story.stores(3, Some(b"two"));
        let mut pending = story.clone();
        // A pending store may or may not have taken effect.
        for value in [b"one", b"two"] {
            pending.reads(u64::from(value[0]), Mode::Nl, valid(value));
        }
        assert_eq!(check(&pending.history), Ok(()));
        story.end_without(3, second);
        story.reads(4, Mode::Nl, valid(b"two"));
        assert_eq!(check(&story.history), Ok(()));
        story.reads(5, Mode::Nl, valid(b"one"));
        assert!(check(&story.history).is_err());
    }

    #[test]
    fn a_value_may_be_invalid_after_its_writer_died_or_invalidated_it() {
        let mut died = stored();
        died.granted(3, Mode::Ex, 3);
        let mut read_only = died.clone();
        died.died(3);
        died.reads(4, Mode::Pr, Stored::NotValid);
        assert_eq!(check(&died.history), Ok(()));
        // The next store makes the value valid again.
        died.granted(5, Mode::Ex, 5);
        let unlock = died.stores(5, Some(b"six"));
        died.end_without(5, unlock);
        died.reads(6, Mode::Pr, Stored::NotValid);
        assert!(check(&died.history).is_err());

        let unlock = read_only.stores(3, None);
        read_only.end_without(3, unlock);
        read_only.reads(4, Mode::Pr, Stored::NotValid);
        assert_eq!(check(&read_only.history), Ok(()));
    }

    /// Checks that `IVVALBLK` applies to the unlock unless another conversion replaces it. A failed try may or may not
    /// have set it.
    #[test]
    fn ivvalblk_of_the_last_conversion_applies_to_the_unlock() {
        for (another, good) in [(false, true), (true, false)] {
            let mut story = stored();
            story.granted(3, Mode::Ex, 3);
            let want = || Want::Convert { mode: Mode::Pr };
            let flags = RequestFlags::NOQUEUE | RequestFlags::IVVALBLK;
            let invalidates = story.ask_with(3, want(), flags, None);
            let mut end = End {
                status: Status::TryFailed,
                mode: Some(Mode::Ex),
                token: Token(3),
                value: None,
            };
            story.ended(3, invalidates, end.clone());
            if another {
                let want = Want::Convert { mode: Mode::Ex };
                let convert = story.ask_with(3, want, RequestFlags::NOQUEUE, None);
                end.status = Status::Granted;
                story.ended(3, convert, end);
            }
            let unlock = story.ask(3, Want::Unlock);
            story.end_without(3, unlock);
            story.reads(4, Mode::Pr, Stored::NotValid);
            assert_eq!(check(&story.history).is_ok(), good, "{another}");
        }
    }

    #[test]
    fn an_unlock_after_a_failed_ivvalblk_try_may_store_or_invalidate() {
        for (status, read, good) in [
            (Status::TryFailed, Stored::Valid(b"new".to_vec()), true),
            (Status::TryFailed, Stored::NotValid, true),
            (Status::Granted, Stored::Valid(b"new".to_vec()), false),
            (Status::Granted, Stored::NotValid, true),
        ] {
            let mut story = stored();
            story.granted(3, Mode::Ex, 3);
            let want = Want::Convert { mode: Mode::Ex };
            let flags = RequestFlags::NOQUEUE | RequestFlags::IVVALBLK;
            let tries = story.ask_with(3, want, flags, None);
            let (mode, token, value) = (Some(Mode::Ex), Token(3), None);
            let end = End {
                status,
                mode,
                token,
                value,
            };
            story.ended(3, tries, end);
            let unlock = story.stores(3, Some(b"new"));
            story.end_without(3, unlock);
            let text = format!("{status:?} {read:?}");
            story.reads(4, Mode::Pr, read);
            assert_eq!(check(&story.history).is_ok(), good, "{text}");
        }
    }

    #[test]
    fn a_writer_that_waits_may_be_granted_after_its_death_until_it_is_purged() {
        let mut story = stored();
        story.granted(5, Mode::Ex, 5);
        let (client, session) = (ClientId(3), SessionId(3));
        story.fact(Fact::Joined { client, session });
        story.request(3, Mode::Ex);
        story.fact(Fact::Died { client });
        let unlock = story.stores(5, Some(b"six"));
        story.end_without(5, unlock);
        story.fact(Fact::Purged { session });
        let mut later = story.clone();
        story.reads(6, Mode::Pr, Stored::NotValid);
        assert_eq!(check(&story.history), Ok(()));
        later.granted(7, Mode::Ex, 7);
        let unlock = later.stores(7, Some(b"ten"));
        later.end_without(7, unlock);
        later.reads(8, Mode::Pr, Stored::NotValid);
        assert!(check(&later.history).is_err());
    }

    #[test]
    fn a_dead_reader_does_not_explain_an_invalid_value() {
        let mut story = stored();
        story.granted(3, Mode::Pr, 3);
        story.died(3);
        story.reads(4, Mode::Pr, Stored::NotValid);
        assert!(check(&story.history).is_err());
    }

    #[test]
    fn a_resource_without_locks_may_lose_its_value() {
        let mut story = stored();
        let nl = story.ask(9, Want::Unlock);
        let mut early = story.clone();
        story.end_without(9, nl);
        story.reads(2, Mode::Pr, valid(&[0; 3]));
        assert_eq!(check(&story.history), Ok(()));
        early.fact(Fact::Healed);
        early.granted(3, Mode::Ex, 5);
        let store = early.stores(3, Some(b"two"));
        early.end_without(3, store);
        early.reads(4, Mode::Pr, valid(b"two"));
        assert_eq!(check(&early.history), Ok(()));
    }

    /// Checks a store made between the start of recovery and the claim. A store made after the claim goes to the new
    /// master.
    #[test]
    fn a_store_pending_at_the_claim_may_leave_the_value_invalid() {
        for (claims, before, good) in [(3, true, true), (3, false, false), (9, true, false)] {
            let mut story = stored();
            story.granted(3, Mode::Ex, 3);
            let (client, slot) = (ClientId(claims), story.resource().slot());
            story.recovered(slot, 2);
            let claimed = Fact::Claimed { client, slot };
            if !before {
                story.fact(claimed.clone());
            }
            let unlock = story.stores(3, Some(b"two"));
            if before {
                story.fact(claimed);
            }
            story.end_without(3, unlock);
            story.reads(4, Mode::Pr, Stored::NotValid);
            assert_eq!(check(&story.history).is_ok(), good, "{claims} {before}");
        }
    }

    #[test]
    fn a_recovery_of_its_slot_explains_an_invalid_value() {
        for (other, good) in [(0, true), (1, false)] {
            let mut story = stored();
            let slot = story.resource().slot();
            story.recovered(slot ^ other, 2);
            story.reads(2, Mode::Pr, Stored::NotValid);
            assert_eq!(check(&story.history).is_ok(), good);
        }
    }
}
