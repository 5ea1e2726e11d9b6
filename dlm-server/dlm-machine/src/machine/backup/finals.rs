//! Keeps a dead session's locks through any number of recoveries, until the session is purged.
//!
//! An ordinary copy is valid only for the recovery that follows its epoch, and is lost if the master and its backup
//! both lose their leases. That happens whenever one of three hosts is dead and another server restarts.
//!
//! A dead session sends no more operations. So once the master has ended the session's waits, the session's locks never
//! change again. The master then makes a *final* copy, which is valid in every later epoch. The master and its backup
//! both keep that copy, even after they have been declared lost, and every later master makes it again.

use dlm_core::SessionId;
use dlm_core::recovery::{ClaimedState, PhaseName, SlotInput};
use glockwork_proto::internal::backup::{CopyChange, Record};

use super::COPY_LOCKS_MAX;
use crate::machine::ServerMachine;
use crate::machine::master_state::{Cause, STEP_WORK};
use crate::machine::message::Output;
use crate::machine::per_slot::Key;

impl ServerMachine {
    /// Makes the final copies that are missing.
    pub(super) fn finish_copies(&mut self, out: &mut Vec<Output>) {
        if !self.backups.finals_due || !self.lease.holds(self.now) {
            return;
        }
        let mut missing = Vec::new();
        for (&key, mastered) in self.masters.all.iter() {
            let feed = self.backups.feed.as_ref().map(|feed| feed.id);
            let backup = mastered.backup.iter().filter(|it| Some(it.feed) == feed);
            let copied = backup.flat_map(|it| it.sessions.difference(&it.finals));
            let is_dead = |session| {
                self.state
                    .sessions()
                    .get(session)
                    .is_some_and(|it| !it.is_live())
            };
            missing.extend(copied.filter(|&it| is_dead(it)).map(|&it| (key, it)));
        }
        self.backups.finals_due = !missing.is_empty();
        let mut work = 0;
        for (key, session) in missing {
            // An idle master has seen the session's death.
            if work < STEP_WORK && self.is_idle(key) {
                work += self.finish_copy(key, session, out).unwrap_or(0);
            }
        }
    }

    /// Ends one of a dead session's waits in a slot, or else makes its final copy. Returns how much work that took.
    fn finish_copy(&mut self, key: Key, session: SessionId, out: &mut Vec<Output>) -> Option<u64> {
        let mastered = self.masters.all.get_mut(&key)?;
        let (backup, feed) = (mastered.backup.as_mut()?, self.backups.feed.as_mut()?);
        if mastered.master.phase() != PhaseName::Serving || feed.is_full() {
            return None;
        }
        let Some(claims) = mastered.master.copy_locks(session, COPY_LOCKS_MAX) else {
            backup.finals.insert(session);
            return None;
        };
        let work = 1 + claims.len() as u64;
        let wait = claims.iter().find_map(|claim| match claim.stands {
            ClaimedState::Waiting { serial, .. } | ClaimedState::Converting { serial, .. } => {
                Some((claim.lock, serial?))
            }
            ClaimedState::Granted { .. } | ClaimedState::Unlocked { .. } => None,
        });
        if let Some((lock, serial)) = wait {
            self.start_master(
                key,
                SlotInput::EndWait {
                    session,
                    lock,
                    serial,
                },
            );
            self.apply_outputs(key, Cause::default(), out);
        } else if backup.required <= feed.stored() {
            // The backup has no wait either, which a recovery could grant after all.
            backup.finals.insert(session);
            self.backups.store.keep_final(key.0, session, &claims);
            let change = CopyChange::Final(claims);
            feed.push(Record {
                key,
                session,
                change,
            });
        }
        Some(work)
    }
}
