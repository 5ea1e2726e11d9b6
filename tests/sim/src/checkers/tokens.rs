//! Checks in the history of a simulated cluster run that a grant's fencing token is larger than that of every earlier
//! incompatible grant, so that its writes can be distinguished from an earlier holder's late writes.
//!
//! The history lists grants in the order in which clients received them. A lock blocks incompatible ones until its
//! session requests an unlock. So a grant received before its own unlock request was made after all incompatible grants
//! received earlier. A grant received after its unlock request may have been made and released before those, so its
//! token may be smaller, but never equal.

use std::collections::BTreeMap;

use dlm_core::{LockspaceBase, Mode, ResourceName, Status, Token};

use super::exclusion::KnownLocks;
use super::{Fact, History, Lock, Violation};

const PROPERTY: &str = "tokens";

/// The scope of a token sequence. The sequence continues if a lockspace ends and is reopened under the same name.
type Scope<'a> = (LockspaceBase, &'a ResourceName);

/// Reports the first grant whose token is too small.
pub fn check(history: &History) -> Result<(), Violation> {
    // The largest token of each lock in each mode.
    let mut grants: BTreeMap<Scope<'_>, BTreeMap<(Lock, Mode), Token>> = BTreeMap::new();
    let mut known_locks = KnownLocks::default();
    for entry in history.entries() {
        known_locks.apply(&entry.fact);
        let Fact::Ended { lock, end, .. } = &entry.fact else {
            continue;
        };
        let granted = matches!(end.status, Status::Granted | Status::Adopted);
        let (Some(mode), true) = (end.mode, granted) else {
            continue;
        };
        let Some(resource) = history.resource(*lock) else {
            continue;
        };
        let scope = (resource.lockspace.base(), &resource.name);
        let before = grants.entry(scope).or_default();
        let relied = known_locks
            .0
            .get(lock)
            .is_some_and(|known| known.relied_mode().is_some());
        for ((other, held), token) in before.iter() {
            let grows = end.token > *token || !relied && end.token != *token;
            if other != lock && !mode.compatible(*held) && !grows {
                let text = format!(
                    "{lock:?} has {mode:?} under {:?}, not larger than {token:?}, under which \
                         {other:?} had {held:?}",
                    end.token
                );
                return Err(Violation::new(PROPERTY, entry.at, Some(resource), text));
            }
        }
        let largest = before.entry((*lock, mode)).or_insert(end.token);
        *largest = (*largest).max(end.token);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dlm_core::LockspaceId;

    use super::super::Want;
    use super::super::tests::Story;
    use super::*;

    #[test]
    fn a_token_that_does_not_grow_is_found() {
        for (second, good) in [(8, true), (7, false), (6, false)] {
            let mut story = Story::new();
            story.granted(1, Mode::Ex, 7);
            story.ask(1, Want::Unlock);
            story.granted(2, Mode::Pr, second);
            assert_eq!(check(&story.history).is_ok(), good, "{second}");
        }
    }

    #[test]
    fn a_grant_received_after_its_unlock_may_have_a_smaller_token() {
        for (given_up, token, good) in [(true, 7, true), (false, 7, false), (true, 8, false)] {
            let mut story = Story::new();
            let first = story.request(1, Mode::Ex);
            if given_up {
                story.ask(1, Want::Unlock);
            }
            story.granted(2, Mode::Ex, 8);
            story.end(1, first, Mode::Ex, token);
            assert_eq!(check(&story.history).is_ok(), good);
        }
    }

    #[test]
    fn tokens_must_grow_across_a_reopened_lockspace() {
        for (second, good) in [(8, true), (7, false)] {
            let mut story = Story::new();
            story.granted(1, Mode::Ex, 7);
            story.ask(1, Want::Unlock);
            let mut resource = story.resource();
            resource.lockspace = LockspaceId(resource.lockspace.0 + 1);
            let want = Want::Request {
                resource,
                mode: Mode::Ex,
            };
            let again = story.ask(2, want);
            story.end(2, again, Mode::Ex, second);
            assert_eq!(check(&story.history).is_ok(), good, "{second}");
        }
    }

    #[test]
    fn tokens_of_compatible_grants_need_not_grow() {
        let mut story = Story::new();
        story.granted(1, Mode::Pr, 7);
        story.granted(2, Mode::Pr, 5);
        assert_eq!(check(&story.history), Ok(()));
        // A conversion down may keep its token.
        let down = story.ask(1, Want::Convert { mode: Mode::Nl });
        story.end(1, down, Mode::Nl, 7);
        assert_eq!(check(&story.history), Ok(()));
    }
}
