//! Checks that no lock or waiter is forgotten at the end of a simulated run. Every request of a live session must have
//! been answered. If the servers' final lock tables were recorded, they must match the locks of the live sessions.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::{Mode, Tick};

use super::exclusion::KnownLocks;
use super::{ClientId, Fact, History, Lock, Resource, Ticket, Violation};

const PROPERTY: &str = "forgotten";

/// Reports the first forgotten waiter or lock.
pub fn check(history: &History) -> Result<(), Violation> {
    check_waiters(history)?;
    check_locks(history)
}

/// Unanswered requests by session and ticket, each with its start time and lock.
pub(super) type Unanswered = BTreeMap<(ClientId, Ticket), (Tick, Option<Lock>)>;

/// Applies the next fact to `unanswered`, and returns the request that it answers, if any.
pub(super) fn track(
    unanswered: &mut Unanswered,
    at: Tick,
    fact: &Fact,
) -> Option<(Tick, Option<Lock>)> {
    if let Some(gone) = fact.gone() {
        unanswered.retain(|(client, _), _| *client != gone);
        return None;
    }
    match fact {
        Fact::Asked { lock, ticket, .. } => {
            unanswered.insert((lock.client, *ticket), (at, Some(*lock)));
            None
        }
        Fact::Called { client, ticket, .. } => {
            unanswered.insert((*client, *ticket), (at, None));
            None
        }
        Fact::Ended { lock, ticket, .. } => unanswered.remove(&(lock.client, *ticket)),
        Fact::Answered { client, ticket, .. } => unanswered.remove(&(*client, *ticket)),
        _ => None,
    }
}

fn check_waiters(history: &History) -> Result<(), Violation> {
    let mut unanswered = Unanswered::new();
    for entry in history.entries() {
        track(&mut unanswered, entry.at, &entry.fact);
    }
    let Some(((client, ticket), (at, lock))) = unanswered.into_iter().next() else {
        return Ok(());
    };
    let resource = lock.and_then(|lock| history.resource(lock));
    let text = format!("{client:?} asked {ticket:?} of {lock:?} and was never answered");
    Err(Violation::new(PROPERTY, at, resource, text))
}

fn check_locks(history: &History) -> Result<(), Violation> {
    let mut known_locks = KnownLocks::default();
    let mut closed = BTreeSet::new();
    let mut tables: BTreeMap<Lock, (Option<Mode>, &Resource)> = BTreeMap::new();
    let mut read_at = None;
    for entry in history.entries() {
        known_locks.apply(&entry.fact);
        match &entry.fact {
            Fact::InTable {
                lock,
                resource,
                mode,
            } => drop(tables.insert(*lock, (*mode, resource))),
            Fact::TablesRead => read_at = Some(entry.at),
            Fact::Left { client } => drop(closed.insert(*client)),
            _ => {}
        }
    }
    let Some(at) = read_at else { return Ok(()) };
    for (lock, known) in &known_locks.0 {
        let resource = history.resource(*lock);
        let in_table = tables.get(lock).and_then(|(mode, _)| *mode);
        if known.pending.is_empty() && known.mode != in_table {
            let text = format!(
                "{lock:?} has {:?}, and its master knows of {in_table:?}",
                known.mode
            );
            return Err(Violation::new(PROPERTY, at, resource, text));
        }
    }
    let leftover = tables
        .iter()
        .find(|(lock, _)| closed.contains(&lock.client));
    let Some((lock, (_, resource))) = leftover else {
        return Ok(());
    };
    let text = format!("{lock:?} is still there, and its session said goodbye");
    Err(Violation::new(PROPERTY, at, Some(*resource), text))
}

#[cfg(test)]
mod tests {
    use super::super::Want;
    use super::super::tests::Story;
    use super::*;

    #[test]
    fn a_waiter_is_forgotten_unless_its_session_is_gone() {
        let mut story = Story::new();
        let mode = Mode::Ex;
        story.request(1, mode);
        assert!(check(&story.history).is_err());
        story.lost(1);
        assert_eq!(check(&story.history), Ok(()));
        let (client, ticket) = (ClientId(2), Ticket(1000));
        let what = "joins".to_owned();
        story.fact(Fact::Called {
            client,
            ticket,
            what,
        });
        assert!(check(&story.history).is_err());
        let how = "joined".to_owned();
        story.fact(Fact::Answered {
            client,
            ticket,
            how,
        });
        assert_eq!(check(&story.history), Ok(()));
    }

    fn table(story: &mut Story, number: u64, mode: Mode) {
        let (lock, resource) = (Story::lock(number), story.resource());
        let mode = Some(mode);
        story.fact(Fact::InTable {
            lock,
            resource,
            mode,
        });
    }

    #[test]
    fn the_tables_must_contain_every_held_lock() {
        let mut good = Story::new();
        good.granted(1, Mode::Pr, 1);
        good.granted(2, Mode::Pr, 2);
        let bad = good.clone();
        table(&mut good, 1, Mode::Pr);
        let mut weaker = good.clone();
        table(&mut good, 2, Mode::Pr);
        table(&mut weaker, 2, Mode::Cr);
        for (mut story, fine) in [(good, true), (bad, false), (weaker, false)] {
            story.fact(Fact::TablesRead);
            assert_eq!(check(&story.history).is_ok(), fine);
        }
    }

    #[test]
    fn a_lock_that_its_session_does_not_have_is_found() {
        let mut gave_back = Story::new();
        gave_back.granted(1, Mode::Pr, 1);
        let unlock = gave_back.ask(1, Want::Unlock);
        gave_back.end_without(1, unlock);
        let mut closed = gave_back.clone();
        closed.fact(Fact::Left {
            client: ClientId(1),
        });
        for mut story in [gave_back, closed] {
            let mut good = story.clone();
            good.fact(Fact::TablesRead);
            assert_eq!(check(&good.history), Ok(()));
            table(&mut story, 1, Mode::Pr);
            story.fact(Fact::TablesRead);
            assert!(check(&story.history).is_err());
        }
    }
}
