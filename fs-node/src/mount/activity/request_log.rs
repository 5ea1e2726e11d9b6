//! Passes each completed FUSE request to the log's subscribers, which are called *followers*, and records the calls in
//! which the daemon itself is waiting for the kernel.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant};

use fs_node_filesystem::for_mount::stop_point;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::Level;

use crate::mount::callers::caller::{Caller, program_of};
use crate::mount::inodes::Inodes;
use crate::mount::reply::Errno;

/// How far a follower may lag behind before it misses requests.
const FOLLOWER_LAG_MAX: usize = 16384;

/// A request, as the daemon keeps it.
#[derive(Clone)]
pub(crate) struct Subject {
    pub(crate) kind: &'static str,
    pub(crate) caller: Caller,
    pub(crate) inode: u64,
    /// The name in that directory, if the request has one.
    pub(crate) name: Option<Box<[u8]>>,
}

impl Subject {
    /// Looks up the request's program and path. The caller holds no mutex of the mount.
    pub(crate) fn describe(&self, inodes: &Inodes) -> Asked {
        let mut path = inodes.path_or_number(self.inode);
        if let Some(name) = &self.name {
            path = format!("{path}/{}", String::from_utf8_lossy(name));
        }
        Asked {
            kind: self.kind.into(),
            program: program_of(self.caller.pid),
            uid: self.caller.uid,
            path,
        }
    }
}

/// A request, as it is shown to the user.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Asked {
    pub kind: String,
    /// `None` for the kernel's own work, and outside the daemon's PID namespace.
    pub program: Option<String>,
    pub uid: Option<u32>,
    pub path: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Answered {
    #[serde(flatten)]
    pub asked: Asked,
    /// 0 for a success.
    pub errno: i32,
    pub took_us: u64,
    /// How many requests the follower has missed since the last request that it received.
    pub missed: u64,
}

/// Receives each completed request, until it is dropped.
#[derive(Debug)]
pub struct Follower {
    answers: Receiver<Answered>,
    missed: Arc<AtomicU64>,
}

impl Follower {
    #[must_use]
    pub fn next(&self, patience: Duration) -> Option<Answered> {
        let answered = self.answers.recv_timeout(patience).ok()?;
        Some(Answered {
            missed: self.missed.swap(0, Ordering::Relaxed),
            ..answered
        })
    }
}

/// The state of the listing and of the log. It survives a rejoin.
#[derive(Default)]
pub(crate) struct RequestLog {
    followers: Mutex<Vec<(SyncSender<Answered>, Arc<AtomicU64>)>>,
    has_followers: AtomicBool,
    /// The start time, inode and purpose of each wait for the kernel.
    kernel_calls: Mutex<Vec<(Instant, u64, &'static str)>>,
}

impl RequestLog {
    pub(crate) fn follow(&self) -> Follower {
        let ((sender, answers), missed) = (sync_channel(FOLLOWER_LAG_MAX), Arc::default());
        let mut followers = self.followers.lock();
        followers.push((sender, Arc::clone(&missed)));
        self.has_followers.store(true, Ordering::Relaxed);
        Follower { answers, missed }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.has_followers.load(Ordering::Relaxed) || tracing::enabled!(Level::TRACE)
    }

    /// Logs a reply, without waiting for any follower.
    pub(crate) fn add(&self, asked: Asked, error: Option<Errno>, took: Duration) {
        let (errno, took_us) = (error.map_or(0, |it| it.0), took.as_micros() as u64);
        tracing::trace!(
            program = asked.program,
            uid = asked.uid,
            path = asked.path,
            errno,
            took_us,
            "{}",
            asked.kind
        );
        let answered = Answered {
            asked,
            errno,
            took_us,
            missed: 0,
        };
        let mut followers = self.followers.lock();
        followers.retain(|(sender, missed)| match sender.try_send(answered.clone()) {
            Ok(()) => true,
            Err(TrySendError::Full(_)) => {
                missed.fetch_add(1, Ordering::Relaxed);
                true
            }
            Err(TrySendError::Disconnected(_)) => false,
        });
        self.has_followers
            .store(!followers.is_empty(), Ordering::Relaxed);
    }

    /// Lists the start time, inode and purpose of each wait for the kernel.
    pub(crate) fn kernel_calls(&self) -> Vec<(Instant, u64, &'static str)> {
        self.kernel_calls.lock().clone()
    }

    /// Runs a wait for the kernel `to` do something with an inode.
    pub(crate) fn await_kernel<T>(
        &self,
        inode: u64,
        to: &'static str,
        wait: impl FnOnce() -> T,
    ) -> T {
        let call = (Instant::now(), inode, to);
        self.kernel_calls.lock().push(call);
        stop_point("before-kernel-call");
        let result = wait();
        let mut calls = self.kernel_calls.lock();
        if let Some(at) = calls.iter().position(|&it| it == call) {
            calls.remove(at);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_follower_holds_nobody_up_and_learns_what_it_has_missed() {
        let log = RequestLog::default();
        let follower = log.follow();
        let asked = Asked {
            kind: "read".into(),
            program: None,
            uid: None,
            path: "/a".into(),
        };
        let add = || log.add(asked.clone(), None, Duration::ZERO);
        (0..FOLLOWER_LAG_MAX + 3).for_each(|_| add());
        let missed = Vec::from_iter(
            std::iter::from_fn(|| follower.next(Duration::ZERO)).map(|it| it.missed),
        );
        assert_eq!(
            (missed.len(), missed.iter().sum::<u64>()),
            (FOLLOWER_LAG_MAX, 3)
        );
        drop(follower);
        add();
        assert!(!log.is_on());
    }
}
