//! Explains a mount's slow calls, by listing the pending FUSE requests and what each waits for. The listing needs no
//! glock, disk or kernel call, so it works on a mount that hangs.

use std::time::Instant;

use dlm_locks::{GlockName, GlockType, Owner, State};
use serde::{Deserialize, Serialize};

use super::Reports;
use crate::mount::activity::request_log::{Asked, Subject};

/// How many of the oldest requests a listing has.
const LISTED_REQUESTS_MAX: usize = 1024;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Unanswered {
    #[serde(flatten)]
    pub asked: Asked,
    pub age_us: u64,
    /// Empty if the daemon has seen no wait.
    pub waits: Vec<Wait>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "for", rename_all = "snake_case")]
pub enum Wait {
    Pause,
    Freeze,
    /// A glock or a program's file lock. Only the servers know the `blockers` of this `owner`.
    Lock {
        lock: String,
        owner: u64,
        blockers: Vec<String>,
    },
    /// The daemon has asked the kernel `to` do something with the request's file.
    Kernel {
        to: String,
    },
    /// Other reads or writes are using up the memory for requests in flight.
    Memory,
    /// The daemon has seen no other wait, and the disk has a pending request of this age, possibly for another file.
    Disk {
        age_us: u64,
    },
}

/// A call in which the daemon itself waits for the kernel. The call may block another node, even if this node has no
/// pending request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KernelCall {
    pub to: String,
    pub path: String,
    pub age_us: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Listing {
    /// Oldest first.
    pub requests: Vec<Unanswered>,
    pub left_out: usize,
    pub kernel_calls: Vec<KernelCall>,
}

fn age_us(since: Instant) -> u64 {
    since.elapsed().as_micros() as u64
}

impl Reports {
    pub(crate) fn list_requests(&self) -> Listing {
        let mut unanswered = self.replies.unanswered();
        unanswered.sort_by_key(|&(since, _)| since);
        let (glocks, file_locks) = (
            self.filesystem.glock_waiters(),
            self.locks.users(usize::MAX),
        );
        let kernel_calls = self.request_log.kernel_calls();
        let awaiting_memory = self.contents.awaiting_memory();
        let explain =
            |(since, subject): &(Instant, Subject)| {
                let mut waits = Vec::from_iter(self.life.pause_length().map(|_| Wait::Pause));
                let of_request = glocks
                    .iter()
                    .filter(|(owner, ..)| self.tasks.users.works_for(*owner, subject));
                waits.extend(of_request.map(|&(owner, name, state)| {
                    lock_wait(self.describe_glock(name, state), owner)
                }));
                let own = (subject.inode, subject.caller.pid);
                let asking = file_locks
                    .iter()
                    .filter(|it| it.is_asking && (it.inode, it.thread) == own);
                waits.extend(asking.map(|it| lock_wait("a file lock".into(), it.owner)));
                let of_file = kernel_calls
                    .iter()
                    .filter(|(_, inode, _)| *inode == subject.inode && !subject.caller.is_own);
                waits.extend(of_file.map(|&(.., to)| Wait::Kernel { to: to.into() }));
                if awaiting_memory.contains(&subject.caller.request) {
                    waits.push(Wait::Memory);
                }
                waits.dedup();
                if waits.is_empty() {
                    waits.extend(self.wait_of_node());
                }
                Unanswered {
                    asked: subject.describe(&self.inodes),
                    age_us: age_us(*since),
                    waits,
                }
            };
        let describe = |&(since, inode, to): &(Instant, u64, &str)| KernelCall {
            to: to.into(),
            path: self.inodes.path_or_number(inode),
            age_us: age_us(since),
        };
        Listing {
            requests: unanswered
                .iter()
                .take(LISTED_REQUESTS_MAX)
                .map(explain)
                .collect(),
            left_out: unanswered.len().saturating_sub(LISTED_REQUESTS_MAX),
            kernel_calls: kernel_calls
                .iter()
                .take(LISTED_REQUESTS_MAX)
                .map(describe)
                .collect(),
        }
    }

    /// Returns a node-wide wait, which can delay any request. Threads share their commits, so a wait for the disk
    /// belongs to no single request.
    fn wait_of_node(&self) -> Option<Wait> {
        let volume = &self.filesystem.volume;
        if volume.barriers().removals.is_closed() {
            return Some(Wait::Freeze);
        }
        let (_, age) = volume.oldest_request()?;
        Some(Wait::Disk {
            age_us: age.as_micros() as u64,
        })
    }

    fn describe_glock(&self, name: GlockName, state: State) -> String {
        match self
            .inodes
            .path_of(name.number, None)
            .filter(|_| name.kind == GlockType::Inode)
        {
            Some(path) => format!("glock {name} of {path} in {state}"),
            None => format!("glock {name} in {state}"),
        }
    }
}

const fn lock_wait(lock: String, Owner(owner): Owner) -> Wait {
    Wait::Lock {
        lock,
        owner,
        blockers: Vec::new(),
    }
}
