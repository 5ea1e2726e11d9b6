//! Checks the *pauses* in a simulated run. A session pauses if its lease runs out: it waits for a new lease, up to a
//! time limit. Before that limit, the session may end only if the cluster has declared it dead.
//!
//! The other checkers must know whether a paused session still counts as a holder. If it resumes, it has relied on its
//! locks throughout, so none may have been lost or given away. If it never resumes, it has relied on none since the
//! pause began, so `with_losses` rewrites that pause as the loss of the session.

use std::collections::{BTreeMap, BTreeSet};

use super::{Fact, History, Violation};

const PROPERTY: &str = "pauses";

/// Copies the history, with `Lost` in place of each `Paused` from which the session never resumes.
#[must_use]
pub(crate) fn with_losses(history: &History) -> History {
    let mut unresumed = BTreeMap::new();
    for (index, entry) in history.entries().iter().enumerate() {
        match entry.fact {
            Fact::Paused { client } => drop(unresumed.entry(client).or_insert(index)),
            Fact::Resumed { client } => drop(unresumed.remove(&client)),
            _ => {}
        }
    }
    let mut rewritten = History::default();
    for (index, entry) in history.entries().iter().enumerate() {
        let fact = match entry.fact {
            Fact::Paused { client } if unresumed.get(&client) == Some(&index) => {
                Fact::Lost { client }
            }
            _ => entry.fact.clone(),
        };
        rewritten.push(entry.at, entry.by, fact);
    }
    rewritten
}

/// Reports the first session that considered itself dead although no server had declared that.
pub fn check(history: &History) -> Result<(), Violation> {
    let (mut sessions, mut dead) = (BTreeMap::new(), BTreeSet::new());
    for entry in history.entries() {
        match entry.fact {
            Fact::Joined { client, session } => drop(sessions.insert(client, session)),
            Fact::Declared { session } => drop(dead.insert(session)),
            Fact::HeardDead { client }
                if sessions.get(&client).is_some_and(|it| !dead.contains(it)) =>
            {
                let text = format!("{client:?} has ended, and no server has declared it dead");
                return Err(Violation::new(PROPERTY, entry.at, None, text));
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dlm_core::{Mode, SessionId};

    use super::super::tests::Story;
    use super::super::{ClientId, exclusion};
    use super::*;

    #[test]
    fn a_lock_may_go_to_another_only_if_its_paused_holder_never_resumes() {
        let (mut story, client) = (Story::new(), ClientId(1));
        story.granted(1, Mode::Ex, 1);
        story.fact(Fact::Paused { client });
        story.granted(2, Mode::Ex, 2);
        assert_eq!(exclusion::check(&with_losses(&story.history)), Ok(()));
        story.fact(Fact::Resumed { client });
        story.fact(Fact::Paused { client });
        assert!(exclusion::check(&with_losses(&story.history)).is_err());
    }

    #[test]
    fn a_death_that_nobody_declared_is_found() {
        for (declared, good) in [(7, true), (8, false)] {
            let (mut story, client, session) = (Story::new(), ClientId(1), SessionId(7));
            story.fact(Fact::Joined { client, session });
            let session = SessionId(declared);
            story.fact(Fact::Declared { session });
            story.fact(Fact::HeardDead { client });
            assert_eq!(check(&story.history).is_ok(), good);
        }
    }
}
