//! Checks in the history of a simulated cluster run that no two incompatible locks are held at the same time.
//!
//! A session relies on a lock from when it receives the grant until it requests an unlock, loses its lease by its own
//! clock, or dies. During a conversion it relies only on the mode that it cannot lose: CR in a conversion from PR to
//! CW, no more than the alternative mode with `ALTPR` or `ALTCW`, and NL with `CONVDEADLK`.

use std::collections::BTreeMap;

use dlm_core::{Mode, RequestFlags};

use super::{Fact, History, Lock, Resource, Ticket, Violation, Want};

const PROPERTY: &str = "exclusion";

/// A lock as its session knows it.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownLock {
    /// The mode last reported to the session.
    pub(super) mode: Option<Mode>,
    /// Unanswered operations, each with the strongest mode that the session may rely on meanwhile.
    pub(super) pending: BTreeMap<Ticket, Option<Mode>>,
}

impl KnownLock {
    /// Returns the mode that the session relies on.
    pub(super) fn relied_mode(&self) -> Option<Mode> {
        let limit = self.pending.values();
        limit.fold(self.mode, |relied, &limit| {
            Some(common_mode(relied?, limit?))
        })
    }
}

/// All locks as their sessions know them, while a history is read.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownLocks(pub(super) BTreeMap<Lock, KnownLock>);

impl KnownLocks {
    /// Applies the next fact, and returns the lock that it changed.
    pub(super) fn apply(&mut self, fact: &Fact) -> Option<Lock> {
        if let Some(gone) = fact.gone() {
            self.0.retain(|lock, _| lock.client != gone);
            return None;
        }
        let lock = fact.lock()?;
        match fact {
            Fact::Asked {
                ticket,
                want,
                flags,
                ..
            } => {
                let known = self.0.entry(lock).or_default();
                let limit = match want {
                    Want::Request { .. } | Want::Cancel => Some(Mode::Ex),
                    Want::Convert { .. } if flags.contains(RequestFlags::CONVDEADLK) => {
                        Some(Mode::Nl)
                    }
                    Want::Convert { mode } => Some(alternatives(*flags).fold(*mode, common_mode)),
                    Want::Unlock => None,
                };
                known.pending.insert(*ticket, limit);
            }
            Fact::Ended { ticket, end, .. } => {
                let known = self.0.entry(lock).or_default();
                known.pending.remove(ticket);
                known.mode = end.mode;
            }
            Fact::Weakened { mode, .. } => self.0.entry(lock).or_default().mode = Some(*mode),
            _ => return None,
        }
        Some(lock)
    }
}

/// Lists the modes that `flags` accept instead of the requested one.
pub(super) fn alternatives(flags: RequestFlags) -> impl Iterator<Item = Mode> {
    let pr = flags.contains(RequestFlags::ALTPR).then_some(Mode::Pr);
    let cw = flags.contains(RequestFlags::ALTCW).then_some(Mode::Cw);
    pr.into_iter().chain(cw)
}

/// Returns the strongest mode that is no stronger than either.
fn common_mode(one: Mode, other: Mode) -> Mode {
    let modes = Mode::ALL.into_iter().rev();
    let mut weaker = modes.filter(|mode| one.is_down_to(*mode) && other.is_down_to(*mode));
    weaker.next().unwrap_or(Mode::Nl)
}

/// Reports the first two incompatible locks that were held together.
pub fn check(history: &History) -> Result<(), Violation> {
    let mut known_locks = KnownLocks::default();
    let mut relied: BTreeMap<&Resource, BTreeMap<Lock, Mode>> = BTreeMap::new();
    for entry in history.entries() {
        let changed = known_locks.apply(&entry.fact);
        if let Some(gone) = entry.fact.gone() {
            let of_resources = relied.values_mut();
            of_resources.for_each(|locks| locks.retain(|lock, _| lock.client != gone));
        }
        let Some((lock, resource)) = changed.and_then(|lock| Some((lock, history.resource(lock)?)))
        else {
            continue;
        };
        let others = relied.entry(resource).or_default();
        others.remove(&lock);
        if let Some(mode) = known_locks.0[&lock].relied_mode() {
            if let Some((other, held)) = others.iter().find(|(_, held)| !mode.compatible(**held)) {
                let text = format!("{lock:?} has {mode:?} while {other:?} has {held:?}");
                return Err(Violation::new(PROPERTY, entry.at, Some(resource), text));
            }
            others.insert(lock, mode);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tests::Story;
    use super::*;

    #[test]
    fn incompatible_locks_are_found() {
        let mut story = Story::new();
        story.granted(1, Mode::Pr, 1);
        story.granted(2, Mode::Cr, 2);
        assert_eq!(check(&story.history), Ok(()));
        story.granted(3, Mode::Ex, 3);
        let found = check(&story.history).expect_err("EX beside PR");
        assert_eq!(
            (found.property, found.resource),
            (PROPERTY, Some(Box::new(story.resource())))
        );
    }

    #[test]
    fn an_unlock_a_loss_and_a_death_each_end_a_hold() {
        for how in 0..3 {
            let mut story = Story::new();
            story.granted(1, Mode::Ex, 1);
            match how {
                0 => drop(story.ask(1, Want::Unlock)),
                1 => story.lost(1),
                _ => story.died(1),
            }
            story.granted(2, Mode::Ex, 2);
            assert_eq!(check(&story.history), Ok(()), "{how}");
        }
    }

    #[test]
    fn a_pending_conversion_holds_only_the_mode_it_cannot_lose() {
        let mut story = Story::new();
        story.granted(1, Mode::Pr, 1);
        let down = story.ask(1, Want::Convert { mode: Mode::Cw });
        story.granted(2, Mode::Cw, 2);
        assert_eq!(check(&story.history), Ok(()), "of PR and CW, CR is left");
        story.end(1, down, Mode::Pr, 3);
        assert!(check(&story.history).is_err(), "PR again, beside CW");

        let mut story = Story::new();
        story.granted(1, Mode::Pr, 1);
        let up = story.ask(1, Want::Convert { mode: Mode::Ex });
        story.granted(2, Mode::Pr, 2);
        assert_eq!(check(&story.history), Ok(()));
        story.end(1, up, Mode::Ex, 3);
        assert!(check(&story.history).is_err());
    }

    #[test]
    fn a_pending_conversion_holds_at_most_its_alternative_mode() {
        for (flags, good) in [(RequestFlags::ALTPR, true), (RequestFlags::empty(), false)] {
            let mut story = Story::new();
            story.granted(1, Mode::Pw, 1);
            let want = Want::Convert { mode: Mode::Ex };
            story.ask_with(1, want, flags, None);
            story.granted(2, Mode::Pr, 2);
            assert_eq!(check(&story.history).is_ok(), good);
        }
    }

    #[test]
    fn a_pending_convdeadlk_conversion_holds_nothing() {
        let mut story = Story::new();
        story.granted(1, Mode::Pr, 1);
        let want = Want::Convert { mode: Mode::Ex };
        story.ask_with(1, want, RequestFlags::CONVDEADLK, None);
        story.granted(2, Mode::Ex, 2);
        assert_eq!(check(&story.history), Ok(()));
    }
}
