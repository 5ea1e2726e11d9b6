//! Checks the reads of lock value blocks in the history of a simulated run. A `place` is an index into that history.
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
//!   sessions report (*claim*), and a value that no session can vouch for becomes invalid.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::{Mode, RequestFlags, Status};

use super::exclusion::Book;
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
struct Marks {
    surely: bool,
    perhaps: bool,
}

/// The history of one resource's value. Times are indices into the history.
#[derive(Clone, Debug, Default)]
struct Value {
    stores: Vec<Store>,
    /// The times at which the value may have become invalid, each with the invalidating operation, if any.
    reasons: Vec<(usize, Option<(Lock, Ticket)>)>,
    /// The last time at which the resource may have had no locks.
    empty: usize,
}

impl Value {
    /// Returns the last store that completed before `asked`. A read requested then must see it or a later one.
    fn settled(&self, asked: usize) -> Option<&Store> {
        let done = |store: &&Store| store.done.is_some_and(|done| done < asked);
        self.stores.iter().rev().find(done)
    }

    /// Returns whether a read requested at `asked` may return `read`. `anew` has the end of each recovery of the
    /// resource's slot.
    fn allows(&self, read: &Stored, asked: usize, anew: &[usize]) -> bool {
        let last = self.settled(asked);
        let settled = last.map(|store| store.asked);
        // Whether an event at `place` can still affect the read, because no completed store came after it.
        let after = |place: usize| settled.is_none_or(|settled| settled <= place);
        match read {
            Stored::NotValid => {
                let unsure = last.is_some_and(|store| store.unsure);
                let mut reasons = self.reasons.iter().map(|(reason, _)| reason).chain(anew);
                unsure || reasons.any(|&reason| after(reason))
            }
            Stored::Valid(bytes) => {
                let begins = bytes.iter().all(|&byte| byte == 0) && after(self.empty);
                let mut stores = self.stores.iter();
                begins || stores.any(|store| store.value == *bytes && after(store.asked))
            }
        }
    }
}

/// The checker's state while it reads a history.
struct Reader<'a> {
    history: &'a History,
    book: Book,
    values: BTreeMap<&'a Resource, Value>,
    /// Locks that certainly exist.
    there: BTreeMap<&'a Resource, BTreeSet<Lock>>,
    lives: Lives,
    /// For each recovery of a slot, the time until which it explains an invalid value.
    anew: BTreeMap<u32, Vec<usize>>,
    /// Pending operations, with their start times.
    asked: BTreeMap<(Lock, Ticket), (usize, &'a Want)>,
    /// The marks from each lock's last request or conversion.
    marking: BTreeMap<Lock, Marks>,
    /// For each pending request or conversion, the marks that its lock had before. A failed try may leave them in
    /// place.
    marked: BTreeMap<(Lock, Ticket), Marks>,
}

/// Reports the first read of an impossible value.
pub fn check(history: &History) -> Result<(), Violation> {
    let mut reader = Reader {
        history,
        book: Book::default(),
        values: BTreeMap::new(),
        there: BTreeMap::new(),
        anew: BTreeMap::new(),
        lives: Lives::of(history),
        asked: BTreeMap::new(),
        marking: BTreeMap::new(),
        marked: BTreeMap::new(),
    };
    for (place, entry) in history.entries().iter().enumerate() {
        let read = reader.before(place, &entry.fact);
        if let Some((resource, text)) = read {
            return Err(Violation::new(PROPERTY, entry.at, Some(resource), text));
        }
        reader.book.take(&entry.fact);
        reader.after(place, &entry.fact);
    }
    Ok(())
}

/// When sessions began, ended, and were purged by the last server, as indices into the history.
#[derive(Clone, Debug, Default)]
struct Lives {
    began: BTreeMap<ClientId, usize>,
    gone: BTreeMap<ClientId, usize>,
    purged: BTreeMap<ClientId, usize>,
    /// When each slot was served again.
    served: BTreeMap<u32, Vec<usize>>,
}

impl Lives {
    fn of(history: &History) -> Self {
        let mut lives = Self::default();
        let mut sessions = BTreeMap::new();
        for (place, entry) in history.entries().iter().enumerate() {
            if let Some(gone) = entry.fact.gone() {
                lives.gone.entry(gone).or_insert(place);
            }
            match &entry.fact {
                Fact::Joined { client, session } => {
                    sessions.insert(*session, *client);
                    lives.began.insert(*client, place);
                }
                Fact::Purged { session } => {
                    let client = sessions.get(session);
                    lives.purged.extend(client.map(|client| (*client, place)));
                }
                Fact::Served { slot } => lives.served.entry(*slot).or_default().push(place),
                _ => {}
            }
        }
        lives
    }

    fn purged(&self, client: ClientId) -> usize {
        self.purged.get(&client).copied().unwrap_or(usize::MAX)
    }

    /// Returns until when a recovery of `slot` that begins at `place` explains an invalid value. A session that ends
    /// before the slot is served again may not have claimed, so its locks are unknown until the servers purge it.
    fn unknown_until(&self, slot: u32, place: usize) -> usize {
        let mut served = self.served.get(&slot).into_iter().flatten();
        let served = served.find(|served| **served > place).copied();
        let served = served.unwrap_or(usize::MAX);
        let gone = self.gone.iter().filter(|(client, gone)| {
            let began = self.began.get(client);
            began.is_some_and(|began| *began < place) && **gone < served
        });
        let purged = gone.map(|(client, _)| self.purged(*client));
        purged.max().unwrap_or(place).max(place)
    }
}

impl<'a> Reader<'a> {
    /// Processes a fact before it is applied to `book`. Returns the violation if it is an impossible read.
    fn before(&mut self, place: usize, fact: &'a Fact) -> Option<(&'a Resource, String)> {
        match fact {
            Fact::Asked { lock, ticket, .. } => self.asks(place, *lock, *ticket, fact),
            Fact::Ended { lock, ticket, end } => return self.ends(place, *lock, *ticket, end),
            Fact::Recovered { slot, .. } => {
                let until = self.lives.unknown_until(*slot, place);
                self.anew.entry(*slot).or_default().push(until);
            }
            Fact::Claimed { client, slot } => self.claims(*client, *slot),
            _ => {}
        }
        if let Some(gone) = fact.gone() {
            self.goes(place, gone);
        }
        None
    }

    /// Records the start of an operation, and the store or invalidation that it may cause.
    fn asks(&mut self, place: usize, lock: Lock, ticket: Ticket, fact: &'a Fact) {
        let Fact::Asked {
            want, flags, value, ..
        } = fact
        else {
            return;
        };
        self.asked.insert((lock, ticket), (place, want));
        // A lock keeps the flags of its last request or conversion, and an unlock adds its own, as in fs/dlm
        // (`lkb_exflags`). With IVVALBLK in either, the unlock invalidates the value and stores nothing. A failed
        // conversion also leaves its flags if it reached the lock. A try on an unserved slot fails earlier and leaves
        // the lock unchanged.
        let ours = flags.contains(RequestFlags::IVVALBLK);
        let mut marks = Marks {
            surely: ours,
            perhaps: ours,
        };
        match want {
            Want::Request { .. } | Want::Convert { .. } => {
                let before = self.marking.insert(lock, marks).unwrap_or_default();
                self.marked.insert((lock, ticket), before);
            }
            Want::Unlock => {
                let before = self.marking.get(&lock).copied().unwrap_or_default();
                marks.surely |= before.surely;
                marks.perhaps |= before.perhaps;
            }
            Want::Cancel => {}
        }
        let held = self.book.0.get(&lock).and_then(|known| known.mode);
        let Some(resource) = self.history.resource(lock) else {
            return;
        };
        let of = self.values.entry(resource).or_default();
        if !writes(held, want) {
            return;
        }
        if marks.surely {
            of.reasons.push((place, Some((lock, ticket))));
        } else if let (true, Some(value)) = (flags.contains(RequestFlags::VALBLK), value) {
            of.stores.push(Store {
                value: value.clone(),
                by: (lock, ticket),
                asked: place,
                done: None,
                unsure: marks.perhaps,
            });
        } else if marks.perhaps {
            of.reasons.push((place, Some((lock, ticket))));
        }
    }

    /// Records the result of an operation. Returns the resource and an error text if it read an impossible value.
    fn ends(
        &mut self,
        place: usize,
        lock: Lock,
        ticket: Ticket,
        end: &End,
    ) -> Option<(&'a Resource, String)> {
        let (asked, _) = self.asked.remove(&(lock, ticket))?;
        let before = self.marked.remove(&(lock, ticket));
        if let (Status::TryFailed, Some(before)) = (end.status, before) {
            let marks = self.marking.entry(lock).or_default();
            marks.surely &= before.surely;
            marks.perhaps |= before.perhaps;
        }
        let resource = self.history.resource(lock)?;
        let value = self.values.entry(resource).or_default();
        let store = value
            .stores
            .iter()
            .position(|store| store.by == (lock, ticket));
        let done = matches!(end.status, Status::Granted | Status::Unlocked);
        if let Some(store) = store.filter(|_| done) {
            value.stores[store].done = Some(place);
        } else if !done {
            // A failed operation leaves the value unchanged.
            value.stores.retain(|store| store.by != (lock, ticket));
            value.reasons.retain(|(_, by)| *by != Some((lock, ticket)));
        }
        let read = end.value.as_ref()?;
        let slot = resource.slot();
        let anew = self.anew.get(&slot).map_or(&[][..], Vec::as_slice);
        let allowed = value.allows(read, asked, anew);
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
    fn goes(&mut self, place: usize, gone: ClientId) {
        let wrote = |mode: Option<Mode>| matches!(mode, Some(Mode::Pw | Mode::Ex));
        for (lock, known) in &self.book.0 {
            let under_way = self.asked.iter().any(|((of, _), (_, want))| {
                let wanted = match want {
                    Want::Request { mode, .. } | Want::Convert { mode } => Some(*mode),
                    Want::Unlock | Want::Cancel => None,
                };
                of == lock && wrote(wanted)
            });
            let wrote = wrote(known.mode) || under_way;
            if lock.client != gone || !wrote {
                continue;
            }
            let until = if under_way {
                self.lives.purged(gone).max(place)
            } else {
                place
            };
            if let Some(resource) = self.history.resource(*lock) {
                let value = self.values.entry(resource).or_default();
                value.reasons.push((until, None));
            }
        }
        self.asked.retain(|(lock, _), _| lock.client != gone);
    }

    /// Updates which resources may have no locks after a fact.
    fn after(&mut self, place: usize, fact: &Fact) {
        if let Some(lock) = fact.lock() {
            let Some(resource) = self.history.resource(lock) else {
                return;
            };
            let known = self.book.0.get(&lock);
            let there = self.there.entry(resource).or_default();
            if known.is_some_and(|known| known.relied().is_some()) {
                there.insert(lock);
            } else {
                there.remove(&lock);
            }
            self.is_empty(place, resource);
        } else if let Some(gone) = fact.gone() {
            let of_resources = self.there.values_mut();
            of_resources.for_each(|there| there.retain(|lock| lock.client != gone));
            let resources: Vec<&Resource> = self.values.keys().copied().collect();
            for resource in resources {
                self.is_empty(place, resource);
            }
        }
    }

    /// Updates `Value::empty`, the last time at which the resource may have had no locks.
    fn is_empty(&mut self, place: usize, resource: &'a Resource) {
        let there = self.there.get(resource);
        let there = there.is_some_and(|there| !there.is_empty());
        let value = self.values.entry(resource).or_default();
        // `usize::MAX` means still empty. The next fact that shows a lock ends the interval.
        if !there {
            value.empty = usize::MAX;
        } else if value.empty == usize::MAX {
            value.empty = place;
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
        let mut under_way = story.clone();
        // A pending store may or may not have taken effect.
        for value in [b"one", b"two"] {
            under_way.reads(u64::from(value[0]), Mode::Nl, valid(value));
        }
        assert_eq!(check(&under_way.history), Ok(()));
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
            let marks = story.ask_with(3, want(), flags, None);
            let mut end = End {
                status: Status::TryFailed,
                mode: Some(Mode::Ex),
                token: Token(3),
                value: None,
            };
            story.ended(3, marks, end.clone());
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
