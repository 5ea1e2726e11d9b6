//! A file's *serialization lock*, which makes a request for several blocks (`ranges.rs`) atomic.
//!
//! Without it, two owners could each get some of the blocks and both fail. Requests for shared locks take it in PR,
//! since they cannot refuse each other. PR ends an exclusive delegation (`member.rs`), and EX ends all delegations.
//!
//! An owner never waits for a range while it holds this lock, so the lock is free again after a few round trips, and
//! even a program's trylock waits for it. But if its holder dies, it stays locked until the fence, which may need an
//! operator. A trylock must then fail, as it does for any other lock of a dead node. A timeout cannot tell a dead holder
//! from a slow one, so the trylock asks the lock servers about the holder.

use std::time::Duration;

use dlm_admin::inspect::{self, Resource};
use dlm_locks::{Guard, LockError, Mode, RequestFlags, TryLockError};
use tokio::time::sleep;

use super::IfHeld;
use super::caller::GRACE;
use super::delegations::Family;
use super::ranges::{Asker, SERIALIZATION_SUFFIX, TRY};
use crate::error::IoError;

/// How long a trylock waits before it first asks about the holder. Few waits last that long. The interval then doubles.
const HOLDER_CHECK_FIRST: Duration = Duration::from_millis(250);
const HOLDER_CHECK_EVERY_MAX: Duration = Duration::from_secs(4);

impl Asker<'_> {
    fn serialization_name(&self) -> String {
        match self.file {
            (inode, Family::Fcntl) => format!("{inode:x}{SERIALIZATION_SUFFIX}"),
            (inode, Family::Flock) => format!("{inode:x} flock{SERIALIZATION_SUFFIX}"),
        }
    }

    pub(super) async fn request_serialization(
        &self,
        mode: Mode,
        flags: RequestFlags,
    ) -> Result<Guard, LockError> {
        let (name, owner) = (self.serialization_name(), self.caller.owner);
        self.lockspace.request(name, mode, flags, owner).await
    }

    /// Takes the serialization lock. With [`IfHeld::Fail`], returns [`IoError::WouldBlock`] if a failed node has it.
    pub(super) async fn serialize(&self, mode: Mode, if_held: IfHeld) -> Result<Guard, IoError> {
        // If other threads of the owners wait for ranges, the lock manager may see a wait-for cycle that is not a
        // deadlock, because it resolves by itself.
        let asking = self.request_serialization(mode, RequestFlags::NODLCKWT);
        let asking = async {
            tokio::select! {
                biased;
                answer = asking => answer,
                () = self.until_holder_fails(mode), if if_held == IfHeld::Fail => Err(LockError::TryFailed),
            }
        };
        match self.interruptible {
            true => self.caller.unless_interrupted(GRACE, asking).await,
            false => Ok(asking.await?),
        }
    }

    /// Returns once a failed node keeps the caller from the serialization lock, and the caller's patience has ended.
    async fn until_holder_fails(&self, mode: Mode) {
        let (name, flags) = (self.serialization_name(), TRY | self.caller.patience());
        let mut pause = HOLDER_CHECK_FIRST;
        loop {
            sleep(pause).await;
            pause = (2 * pause).min(HOLDER_CHECK_EVERY_MAX);
            // The server delays a patient trylock for as long as a program's trylock should wait.
            let tried = self.lockspace.try_request(&name, mode, flags).await.err();
            match tried {
                Some(TryLockError::Recovering) => return,
                Some(TryLockError::Busy) if self.has_failed_holder(&name, mode).await => return,
                _ => {}
            }
        }
    }

    /// Returns whether a dead or unresponsive session holds `name` in a mode that conflicts with `mode`. Returns false
    /// if the servers do not tell.
    async fn has_failed_holder(&self, name: &str, mode: Mode) -> bool {
        let servers = self.locks.client.servers();
        let sessions = inspect::cluster(servers).await.map(|it| it.sessions);
        let mut failed = sessions.unwrap_or_default();
        failed.retain(|it| !it.is_live() || it.is_silent());
        if failed.is_empty() {
            return false;
        }
        let is_it = |it: &Resource| it.object.name.as_bytes() == name.as_bytes();
        let found = inspect::search(servers, &self.locks.name, is_it).await;
        found.iter().flatten().flat_map(|it| &it.locks).any(|lock| {
            lock.granted.is_some_and(|held| !held.compatible(mode))
                && failed.iter().any(|it| it.session == lock.session)
        })
    }
}
