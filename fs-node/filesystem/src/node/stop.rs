//! Stops a node, with or without its lock servers.
//!
//! Flushing the programs' changes needs only the lease, so it comes first. The remaining steps may wait for the lock
//! servers. If the servers stay unreachable, a second thread aborts the wait. The journal then stays dirty, and the
//! node writes its clean-shutdown record, a sector which attests that the node has stopped writing
//! (`store/shutdown_record.rs`). With that record, the journal can be replayed without a fence.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use std::{io, thread};

use dlm_locks::{Lease, Owner, internal};

use super::freeze::Freezing;
use super::{Inner, Node, NodeError, Sharing, attestation};
use crate::error::IoError;
use crate::locked;
use crate::store::{has_time_for_a_write, shutdown_record};

const CHECK_EVERY: Duration = Duration::from_millis(20);

/// The servers count as unreachable if they have not renewed the lease for two thirds of it, or for this long.
const UNRENEWED_MAX: Duration = Duration::from_secs(10);

/// How long a node waits for an expired lease to be renewed, and then for a leader to receive its *goodbye*, the
/// message that closes the session. Each is longer than an election.
const PAUSE_MAX: Duration = Duration::from_secs(5);
const GOODBYE_MAX: Duration = Duration::from_secs(3);

impl Node {
    /// Writes back, releases all glocks and leaves the cluster with a clean journal. Drop tasks and mappings first,
    /// because a remaining mapping becomes inaccessible.
    ///
    /// If the lock servers are unreachable, this returns within a lease plus 10 s, and another node replays the
    /// journal. It also stops a node that has lost its session, so that this process can start another node.
    ///
    /// # Errors
    /// If changes could not be flushed. If the device fails, the session is not closed cleanly, and another node
    /// replays the journal.
    pub fn stop(self) -> Result<(), NodeError> {
        let inner = &*self.inner;
        let was_lost = inner.client.lease().is_err();
        let is_saved = &AtomicBool::new(false);
        let (left, was_cut_short) = thread::scope(|scope| {
            let (leaving, left) = channel();
            let warden = thread::Builder::new().name("stop".into());
            let warden = warden.spawn_scoped(scope, move || inner.cut_short(&left, is_saved));
            let left = inner.leave(is_saved);
            drop(leaving);
            (left, warden.is_ok_and(|it| it.join().unwrap_or(true)))
        });
        let is_live = inner.client.lease().is_ok();
        let has_failed = !was_lost && inner.filesystem.volume.withdrawn().is_some();
        inner.stop_writes();
        // After an eviction or a device failure, do not wait: the cluster fences the node as usual.
        let patience = match was_cut_short || is_live && !has_failed {
            true => GOODBYE_MAX,
            false => Duration::ZERO,
        };
        attestation::end(
            inner.attestation.as_ref(),
            &inner.client,
            inner.runtime(),
            patience,
        );
        inner.usage.end();
        if !was_cut_short && (is_live || has_failed) {
            return Ok(left?);
        }
        let unsaved = self.unsaved().filter(|_| !is_saved.load(Ordering::SeqCst));
        unsaved.map_or(Ok(()), |what| {
            Err(NodeError::System {
                what: "the node has stopped without its lease, and could not flush",
                source: io::Error::other(what),
            })
        })
    }

    /// Describes the unflushed changes, if there are any: changes that calls have acknowledged but that are not
    /// durable. It never waits for the device, and knows nothing of a mount's pages in the kernel.
    #[must_use]
    pub fn unsaved(&self) -> Option<String> {
        let (volume, cache) = (&self.inner.filesystem.volume, &self.inner.filesystem.cache);
        if volume.store().is_read_only() {
            return None;
        }
        let data = match volume.unflushed_bytes() {
            Some(bytes @ 1..) => Some(format!("at least {bytes} bytes of data")),
            Some(0) => Some("writes that the device has not flushed".into()),
            None => None,
        };
        let pages = cache.has_unsaved().then(|| "changed pages of files".into());
        let pending = volume.log().has_pending();
        let metadata = pending.then(|| "the latest changes to names, sizes or attributes".into());
        let parts: Vec<String> = [data, pages, metadata].into_iter().flatten().collect();
        (!parts.is_empty()).then(|| parts.join(", and "))
    }
}

impl Inner {
    /// Ends the node's threads, and releases its journal and its locks.
    fn leave(&self, is_saved: &AtomicBool) -> Result<(), IoError> {
        let filesystem = &self.filesystem;
        filesystem.cache.revoke_mappings();
        let writes = || self.writers.is_some() && self.client.lease().is_ok();
        let mut result = Ok(());
        if writes() {
            result = filesystem.sync_all();
            is_saved.store(result.is_ok(), Ordering::SeqCst);
        }
        self.freezing.iter().for_each(Freezing::stop);
        if writes() && filesystem.flush_times(Owner(0)).is_ok() {
            result = result.and_then(|()| filesystem.commit_with_data());
        }
        if let Some((committer, publisher, counter)) = &self.writers {
            publisher.stop();
            committer.stop();
            counter.stop();
        }
        self.read_ahead.stop();
        self.recovery.await_replay(self.runtime());
        *locked(&self.has_journal) = false;
        let left = self.mounted.leave(filesystem);
        self.faults.stop();
        // Recovery stops last, because the steps above may wait for a dead node's lock.
        self.recovery.stop(self.runtime());
        if let Some(membership) = &self.membership {
            membership.leave(self.runtime());
        }
        result.and(left)
    }

    /// Stops all writes to the device, and writes the node's clean-shutdown record if it still has its lease.
    fn stop_writes(&self) {
        let volume = &self.filesystem.volume;
        if self.attestation.is_none() || volume.withdrawn().is_some() {
            return volume.stop_writes();
        }
        let own = internal::attestation(&self.client);
        if let Err(error) = shutdown_record::write(volume.device(), self.mounted.journal(), own) {
            tracing::debug!(%error, "cannot write the clean-shutdown record");
        }
    }

    /// Aborts all waits of [`Self::leave`] if the servers are unreachable. Returns whether it did so before `left`
    /// signalled completion.
    fn cut_short(&self, left: &Receiver<()>, is_saved: &AtomicBool) -> bool {
        if self.sharing != Sharing::Cluster {
            return false;
        }
        let mut could_write = Instant::now();
        loop {
            if left.recv_timeout(CHECK_EVERY) != Err(RecvTimeoutError::Timeout) {
                return false;
            }
            let Ok(lease) = self.client.lease() else {
                return false;
            };
            if has_time_for_a_write(lease) {
                could_write = Instant::now();
                if is_unrenewed(lease) && is_saved.load(Ordering::SeqCst) {
                    break self.stop_writes();
                }
            } else if could_write.elapsed() > PAUSE_MAX {
                break;
            }
        }
        let why = "it had to stop while its lock servers were unreachable";
        self.filesystem.volume.withdraw(why);
        self.client.abandon(why);
        true
    }
}

fn is_unrenewed(lease: Lease) -> bool {
    lease.whole.saturating_sub(lease.left()) > (lease.whole / 3 * 2).min(UNRENEWED_MAX)
}
