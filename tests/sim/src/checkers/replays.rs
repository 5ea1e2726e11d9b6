//! Checks journal recovery in the history of a simulated cluster run. A session that dies holding a lock may leave the
//! data under that lock half written, and another session repairs it by replaying the dead session's journal.
//!
//! So no conflicting lock may be granted until that replay is reported. And no replay may be ordered after such a
//! grant, because it would overwrite the new holder's changes. Only locks that the dead session certainly held count.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::{LockspaceId, Mode, SessionId};

use super::exclusion::KnownLocks;
use super::{ClientId, Fact, History, Lock, Resource, Violation};

const PROPERTY: &str = "replays";

/// The locks that dead sessions relied on when they ended.
type Abandoned = BTreeMap<Lock, Mode>;

/// Reports the first lock granted too early, or the first replay ordered too late. All lockspaces in the history must
/// require replay.
pub fn check(history: &History) -> Result<(), Violation> {
    // Tracks the mode that each live session can rely on for each of its locks.
    let mut known_locks = KnownLocks::default();
    let mut sessions: BTreeMap<ClientId, SessionId> = BTreeMap::new();
    let mut abandoned: BTreeMap<&Resource, Abandoned> = BTreeMap::new();
    let mut replayed: BTreeSet<(SessionId, LockspaceId)> = BTreeSet::new();
    // The dead sessions whose locks have gone to others, each with the lockspace. It is too late to replay these.
    let mut given_away: BTreeSet<(SessionId, LockspaceId)> = BTreeSet::new();
    for entry in history.entries() {
        match &entry.fact {
            Fact::Joined { client, session } => drop(sessions.insert(*client, *session)),
            Fact::Replayed {
                dead, lockspace, ..
            } => drop(replayed.insert((*dead, *lockspace))),
            Fact::ReplayWanted {
                dead, lockspace, ..
            } if given_away.contains(&(*dead, *lockspace)) => {
                let text = format!("the journal of session {} is wanted too late", dead.0);
                return Err(Violation::new(PROPERTY, entry.at, None, text));
            }
            // The session released all its locks.
            Fact::Left { .. } => {}
            fact => {
                if let Some(gone) = fact.gone() {
                    record_abandoned(history, &known_locks, gone, &mut abandoned);
                }
            }
        }
        let Some(lock) = known_locks.apply(&entry.fact) else {
            continue;
        };
        let Some(resource) = history.resource(lock) else {
            continue;
        };
        let Some(mode) = known_locks.0[&lock].relied_mode() else {
            continue;
        };
        let of_dead = abandoned.entry(resource).or_default();
        let excluded = of_dead.iter().filter(|(_, held)| !held.compatible(mode));
        for other in excluded.map(|(&lock, _)| lock).collect::<Vec<_>>() {
            of_dead.remove(&other);
            let key = (sessions[&other.client], resource.lockspace);
            if !replayed.contains(&key) {
                let text = format!("{lock:?} has {mode:?}, and nobody replayed {other:?}");
                return Err(Violation::new(PROPERTY, entry.at, Some(resource), text));
            }
            given_away.insert(key);
        }
    }
    Ok(())
}

/// Counts the journal replays.
#[must_use]
pub fn count(history: &History) -> usize {
    let entries = history.entries().iter();
    let replayed = entries.filter(|entry| matches!(entry.fact, Fact::Replayed { .. }));
    replayed.count()
}

/// Records the locks of a session that ended without releasing them.
fn record_abandoned<'a>(
    history: &'a History,
    known_locks: &KnownLocks,
    gone: ClientId,
    abandoned: &mut BTreeMap<&'a Resource, Abandoned>,
) {
    for (&lock, known) in known_locks.0.iter().filter(|(lock, _)| lock.client == gone) {
        if let (Some(mode), Some(resource)) = (known.relied_mode(), history.resource(lock)) {
            abandoned.entry(resource).or_default().insert(lock, mode);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Story;
    use super::*;

    const DEAD: SessionId = SessionId(11);

    /// Builds a history in which session 1 dies holding EX. Session 2 replays its journal if `is_replayed`.
    fn story(is_replayed: bool) -> Story {
        let mut story = Story::new();
        let client = ClientId(1);
        story.fact(Fact::Joined {
            client,
            session: DEAD,
        });
        story.granted(1, Mode::Ex, 1);
        story.fact(Fact::Died { client });
        let (client, lockspace) = (ClientId(2), story.resource().lockspace);
        if is_replayed {
            story.fact(Fact::Replayed {
                client,
                dead: DEAD,
                lockspace,
            });
        }
        story.granted(2, Mode::Nl, 2);
        assert_eq!(check(&story.history), Ok(()));
        story.granted(3, Mode::Pr, 3);
        story
    }

    #[test]
    fn a_lock_that_is_given_away_before_the_replay_is_found() {
        assert_eq!(check(&story(true).history), Ok(()));
        let found = check(&story(false).history).expect_err("no session replayed the journal");
        assert_eq!(found.property, PROPERTY);
    }

    #[test]
    fn a_replay_ordered_after_a_conflicting_grant_is_found() {
        let mut story = story(true);
        let (client, lockspace) = (ClientId(4), story.resource().lockspace);
        story.fact(Fact::ReplayWanted {
            client,
            dead: DEAD,
            lockspace,
        });
        assert!(check(&story.history).is_err());
        assert_eq!(count(&story.history), 1);
    }
}
