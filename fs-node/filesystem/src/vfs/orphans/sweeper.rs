//! The *sweeper* is the thread that frees *orphans*, which are inodes without links. It schedules the attempts, and
//! decides when to leave an inode to other nodes. After a node has died, it also searches the bitmaps for orphans.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Weak;
use std::sync::mpsc::Receiver;
use std::thread::sleep;
use std::time::{Duration, Instant};

use dlm_locks::Owner;

use super::announcements::Announcement;
use super::awaited::PATIENCE;
use super::free::{Attempt, Freeing};
use super::inheritance::Inheritance;
use super::queues::{BACKLOG_MAX, DOUBTFUL_MAX, USERS_CHECK_EVERY, Work, next};
use crate::error::IoError;
use crate::stop_points::stop_point;
use crate::vfs::Filesystem;
use crate::volume::GROUPS_AT_ONCE;

/// The delays between attempts to free an inode that other nodes hold. They add up to about the 5 s that gfs2 waits. A
/// node that holds the inode for longer has it open, and frees it after the last close.
const PAUSES_MS: [u64; 6] = [4, 16, 64, 256, 1024, 4096];

/// The longest pause between attempts to free an inode whose resource group another node keeps.
const BLOCKED_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The pause before a truncation asks again for a glock that another node keeps.
const TRUNCATION_PAUSE: Duration = Duration::from_secs(1);

/// How many of `PAUSES_MS` count as short. A node that is unmounting skips the longer ones.
const PAUSES_SHORT: usize = 4;

/// How many attempts usually fail while another node evicts an inode that it has only cached.
const REFUSALS_USUAL: usize = 2;

/// The maximum number of older inodes that are retried after a batch of new ones. It is high enough that retries do not
/// pile up, and limited because unlinks may be waiting.
const RETRIES_IN_A_ROW: usize = 2 * BACKLOG_MAX;

/// Releasing a freed inode's glock flushes the journal. So these glocks are released in batches: when there are this
/// many, or the first has waited this long.
const FREED_MAX: usize = 1024;
const FREED_WAIT: Duration = Duration::from_millis(200);

/// How long an unmounting node continues to search. It leaves the rest of the search to the next node that mounts.
const LAST_SEARCH_MAX: Duration = Duration::from_secs(10);

/// How long an unmounting node continues to free large files. `fs-node umount` waits twice as long.
const LAST_FREEING_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default)]
struct Orphan {
    /// gfs2's formal inode number (a generation), if this node removed the last name.
    formal: Option<u64>,
    /// Attempts that failed because the inode was still held.
    refusals: usize,
    /// Since when the attempts have found the inode in use on this node, although no file handle was open.
    used_since: Option<Instant>,
}

/// The inodes that this node still has to free.
pub(super) struct Sweeper {
    /// The sweeper is a separate task in the lock graph. Otherwise its waits would be attributed to the whole node.
    owner: Owner,
    orphans: BTreeMap<u64, (Instant, Orphan)>,
    /// The same inodes, by the time of their next attempt.
    due: BTreeSet<(Instant, u64)>,
    /// Large inodes. The sweeper runs one step of freeing the first of them between any two other jobs.
    large: VecDeque<Freeing>,
    /// Interrupted truncations that could not get a glock: when to continue, the inode, and its block count.
    truncations: VecDeque<(Instant, u64, u64)>,
    /// Freed inodes whose glocks are still cached, each with the time to release it.
    freed: Vec<(Instant, u64)>,
    /// The statfs and quota changes of dead nodes that this node has yet to add to the volume's totals.
    inheritance: Inheritance,
    /// The next resource group of a search for unlinked inodes, and the announcement that makes allocations wait for it.
    searched: Option<(usize, Announcement)>,
    is_leaving: bool,
}

impl Sweeper {
    pub(super) fn new(owner: Owner) -> Self {
        Self {
            owner,
            orphans: BTreeMap::new(),
            due: BTreeSet::new(),
            large: VecDeque::new(),
            truncations: VecDeque::new(),
            freed: Vec::new(),
            inheritance: Inheritance::new(0),
            searched: None,
            is_leaving: false,
        }
    }

    /// Works until [`Work::End`], and takes one entry out of `backlog` for each [`Work::Free`].
    pub(super) fn run(
        mut self,
        filesystem: &Weak<Filesystem>,
        queue: &Receiver<Work>,
        backlog: &Receiver<()>,
    ) {
        let mut postponed = None;
        while let Some(work) =
            (postponed.take()).or_else(|| next(queue, self.pause(), Work::Timeout))
            && let Some(filesystem) = filesystem.upgrade()
        {
            match work {
                Work::Free(_) => {
                    let mut batch = Vec::new();
                    postponed = Some(work);
                    while let Some(Work::Free(inum)) = postponed {
                        let orphan = Orphan {
                            formal: Some(inum.formal),
                            ..Orphan::default()
                        };
                        batch.push((inum.address, orphan));
                        postponed = queue.try_recv().ok();
                    }
                    self.attempt_all(&filesystem, batch, || {
                        let _ = backlog.try_recv();
                    });
                }
                Work::Closed(number) => {
                    self.plan(number, Orphan::default(), Duration::ZERO);
                    // Many of these jobs may arrive at once, and queued unlinks should not have to wait for an attempt
                    // on each inode.
                    continue;
                }
                Work::Inherit(search) => on_duty(&filesystem, || self.inherit(&filesystem, search)),
                Work::Truncate { number, blocks } => {
                    on_duty(&filesystem, || self.truncate(&filesystem, number, blocks));
                }
                // The search runs only when the queue is empty, because unlinks wait for this thread.
                Work::Timeout => on_duty(&filesystem, || self.search(&filesystem)),
                Work::End => return on_duty(&filesystem, || self.leave(&filesystem)),
            }
            on_duty(&filesystem, || self.inheritance.publish(&filesystem));
            self.retry(&filesystem);
            while let Some(&(at, number, blocks)) = self.truncations.front()
                && at <= Instant::now()
            {
                self.truncations.pop_front();
                filesystem
                    .orphans
                    .enqueue(Work::Truncate { number, blocks });
            }
            on_duty(&filesystem, || self.free_large(&filesystem));
            on_duty(&filesystem, || self.release_freed(&filesystem));
        }
    }

    fn truncate(&mut self, filesystem: &Filesystem, number: u64, blocks: u64) {
        stop_point("before-truncating");
        match filesystem.truncate_further(self.owner, number, blocks) {
            Ok(()) => {}
            Err(IoError::Interrupted) => {
                self.truncations
                    .push_back((Instant::now() + TRUNCATION_PAUSE, number, blocks));
            }
            Err(error) => tracing::debug!(inode = number, %error, "cannot finish a truncation"),
        }
    }

    fn free_large(&mut self, filesystem: &Filesystem) {
        if let Some(freeing) = self.large.pop_front() {
            let number = freeing.inum.address;
            let attempt = filesystem.free_further(self.owner, freeing);
            self.conclude(filesystem, number, Orphan::default(), attempt);
        }
    }

    fn release_freed(&mut self, filesystem: &Filesystem) {
        let is_due = self
            .freed
            .first()
            .is_some_and(|&(at, _)| at <= Instant::now());
        if !is_due && self.freed.len() < FREED_MAX {
            return;
        }
        // Flush the journal first, or each release would block a thread on that flush. A failure withdraws the node.
        let _ = filesystem.commit();
        for (_, number) in self.freed.drain(..) {
            filesystem.free_glocks(number);
        }
    }

    fn pause(&self) -> Option<Duration> {
        if self.searched.is_some() || !self.large.is_empty() {
            return Some(Duration::ZERO);
        }
        // A node that leaves releases all its glocks anyway.
        let freed = self.freed.first().filter(|_| !self.is_leaving);
        let inodes = self.due.first().into_iter().chain(freed).map(|&(at, _)| at);
        let truncation = self.truncations.front().map(|&(at, ..)| at);
        let at = inodes
            .chain(truncation)
            .chain(self.inheritance.due())
            .min()?;
        Some(at.saturating_duration_since(Instant::now()))
    }

    fn plan(&mut self, number: u64, orphan: Orphan, after: Duration) {
        self.forget(number);
        let at = Instant::now() + after;
        self.orphans.insert(number, (at, orphan));
        self.due.insert((at, number));
    }

    fn forget(&mut self, number: u64) {
        if let Some((at, _)) = self.orphans.remove(&number) {
            self.due.remove(&(at, number));
        }
    }

    fn retry(&mut self, filesystem: &Filesystem) {
        let now = Instant::now();
        let (mut batch, mut retries) = (Vec::new(), 0);
        for &(_, number) in self.due.iter().take_while(|&&(at, _)| at <= now) {
            batch.push((number, self.orphans[&number].1));
            // An inode in use on this node does not count, because checking it costs no message.
            retries += usize::from(filesystem.cache.is_idle(number));
            if retries == RETRIES_IN_A_ROW {
                break;
            }
        }
        self.attempt_all(filesystem, batch, || ());
    }

    /// Attempts to free each inode, and calls `done` after each attempt. The inodes that this node has just unlinked
    /// share one round trip to the lock server.
    fn attempt_all(&mut self, filesystem: &Filesystem, batch: Vec<(u64, Orphan)>, done: impl Fn()) {
        while self.large.len() >= BACKLOG_MAX {
            on_duty(filesystem, || self.free_large(filesystem));
        }
        let recent = batch
            .iter()
            .filter(|(_, orphan)| orphan.formal.is_some() && orphan.refusals < PAUSES_SHORT);
        let recent = Vec::from_iter(
            recent
                .map(|&(number, _)| number)
                .filter(|&it| !self.has_begun(it)),
        );
        let held = on_duty(filesystem, || filesystem.find_held(self.owner, recent));
        for (number, orphan) in batch {
            on_duty(filesystem, || {
                self.attempt(filesystem, number, orphan, held.contains(&number))
            });
            done();
        }
    }

    fn has_begun(&self, number: u64) -> bool {
        self.large.iter().any(|it| it.inum.address == number)
    }

    const fn pauses(&self) -> usize {
        if self.is_leaving {
            PAUSES_SHORT
        } else {
            PAUSES_MS.len()
        }
    }

    /// Tries to free an inode unless it `is_held` elsewhere.
    fn attempt(&mut self, filesystem: &Filesystem, number: u64, orphan: Orphan, is_held: bool) {
        self.forget(number);
        if self.has_begun(number) {
            return;
        }
        if orphan.refusals >= self.pauses() && filesystem.cache.is_idle(number) {
            // This is the last attempt. If the node that holds the inode dies later, a survivor searches the bitmaps on
            // the device for it. So write this node's changes there now.
            let placed = filesystem.volume.log().place_all(&filesystem.volume);
            let _ = placed.map_err(|error| filesystem.withdraw(&error));
        }
        let attempt = match is_held {
            true => Ok(Attempt::HeldElsewhere),
            false => self.try_to_free(filesystem, number, orphan),
        };
        self.conclude(filesystem, number, orphan, attempt);
    }

    /// Handles the result of an attempt, and schedules another attempt if the inode needs one.
    fn conclude(
        &mut self,
        filesystem: &Filesystem,
        number: u64,
        mut orphan: Orphan,
        attempt: Result<Attempt, IoError>,
    ) {
        match attempt {
            Ok(Attempt::Begun(freeing)) => return self.large.push_back(freeing),
            Ok(Attempt::Freed) => {
                filesystem.orphans.end_doubt(number);
                self.freed.push((Instant::now() + FREED_WAIT, number));
            }
            Ok(Attempt::Done) => filesystem.orphans.end_doubt(number),
            Ok(Attempt::UsedHere) | Err(IoError::Interrupted) if !self.is_leaving => {
                if filesystem.note_in_use(number) {
                    orphan.used_since = None;
                } else if orphan.used_since.get_or_insert_with(Instant::now).elapsed() > PATIENCE
                    && attempt.is_ok()
                {
                    // An inode that only waits for a glock stays announced, because the holder may just be slow.
                    filesystem.orphans.awaited.remove(number);
                }
                // An interrupted attempt has cost messages, and its glock may be a dead node's.
                let since = orphan.used_since.filter(|_| attempt.is_err());
                let pause = since.map_or(Duration::ZERO, |since| since.elapsed() / 4);
                self.plan(
                    number,
                    orphan,
                    pause.clamp(USERS_CHECK_EVERY, BLOCKED_PAUSE_MAX),
                );
            }
            Ok(_) if orphan.refusals < self.pauses() => {
                if orphan.refusals >= REFUSALS_USUAL {
                    filesystem.retract_if_open_elsewhere(number);
                }
                let pause = Duration::from_millis(PAUSES_MS[orphan.refusals]);
                orphan.refusals += 1;
                self.plan(number, orphan, pause);
            }
            Ok(_) => {
                filesystem.orphans.doubt(number);
                stop_point("orphan-left-to-others");
            }
            Err(error) => {
                filesystem.orphans.doubt(number);
                tracing::warn!(inode = number, %error, "cannot free an unlinked inode");
            }
        }
        if !self.orphans.contains_key(&number) {
            filesystem.orphans.awaited.remove(number);
        }
    }

    fn try_to_free(
        &self,
        filesystem: &Filesystem,
        number: u64,
        orphan: Orphan,
    ) -> Result<Attempt, IoError> {
        if !filesystem.cache.is_idle(number) {
            return Ok(Attempt::UsedHere);
        }
        // Check the bitmap first if this node did not unlink the inode itself, or did so long ago. The block may hold a
        // new file by now, which an attempt would drive out of the other nodes' caches.
        let is_unverified = orphan.formal.is_none() && orphan.refusals == 0;
        if (is_unverified || orphan.refusals > PAUSES_SHORT)
            && !filesystem.is_unlinked(self.owner, number)?
        {
            // Such an attempt by another node may have caused this job. The lock server sends only one callback for
            // each grant, so if this node kept the iopen glock, it would not hear of the new file's removal.
            return Ok(match filesystem.evict_idle(number) {
                true => Attempt::Done,
                false => Attempt::UsedHere,
            });
        }
        filesystem.try_to_free(self.owner, number, orphan.formal)
    }

    fn inherit(&mut self, filesystem: &Filesystem, search: Option<Announcement>) {
        self.searched = Some((0, search.unwrap_or_else(|| filesystem.announce_search())));
        self.inheritance = Inheritance::new(filesystem.volume.system().journals.len());
        self.inheritance.publish(filesystem);
        filesystem.orphans.owe_search(true);
    }

    /// Searches the next groups, if a search is under way.
    fn search(&mut self, filesystem: &Filesystem) {
        let Some((at, search)) = self.searched.take() else {
            return;
        };
        let end = filesystem
            .volume
            .index()
            .groups()
            .len()
            .min(at + GROUPS_AT_ONCE);
        if at == end {
            return filesystem.orphans.owe_search(false);
        }
        match filesystem.find_orphans(self.owner, at..end) {
            Ok(found) => {
                for number in found {
                    filesystem.orphans.awaited.add_found(number, &search);
                    self.plan(number, Orphan::default(), Duration::ZERO);
                }
                self.searched = Some((end, search));
            }
            Err(IoError::Interrupted) if !self.is_leaving => {
                sleep(USERS_CHECK_EVERY);
                self.searched = Some((at, search));
            }
            Err(error) => tracing::warn!(%error, "cannot search for unlinked inodes"),
        }
    }

    /// Makes a last attempt to free all remaining inodes, before the node unmounts.
    fn leave(mut self, filesystem: &Filesystem) {
        self.inheritance.finish(filesystem);
        self.is_leaving = true;
        // No unlink waits for this thread any more.
        filesystem.orphans.patience.limit(Owner(0));
        self.truncations.clear();
        self.due.clear();
        let doubtful = filesystem.orphans.take_doubtful();
        if doubtful.len() >= DOUBTFUL_MAX {
            self.searched = Some((0, Announcement::default()));
        }
        let planned = std::mem::take(&mut self.orphans).into_keys();
        for number in planned.chain(doubtful) {
            self.plan(number, Orphan::default(), Duration::ZERO);
        }
        let since = Instant::now();
        while self.searched.is_some() && since.elapsed() < LAST_SEARCH_MAX {
            self.search(filesystem);
        }
        if self.searched.take().is_some() {
            filesystem.orphans.owe_search(true);
        }
        while let Some(pause) = self.pause() {
            sleep(pause);
            self.retry(filesystem);
            self.free_large(filesystem);
            if since.elapsed() > LAST_FREEING_MAX && !self.large.is_empty() {
                tracing::warn!(
                    "a large removed file is only partly freed; the next mount, on any host, frees the rest"
                );
                self.large.clear();
                filesystem.orphans.owe_search(true);
            }
        }
        // Make the next mount search for the inodes that remain. Their last user may be a task of this node, or a node
        // that expects this one to free them.
        if !filesystem.orphans.take_doubtful().is_empty() {
            filesystem.orphans.owe_search(true);
        }
    }
}

/// Runs one step as a job that the node checks for hangs. A whole batch may take longer than that check allows.
fn on_duty<T>(filesystem: &Filesystem, step: impl FnOnce() -> T) -> T {
    let _duty = filesystem.retirement.duties.begin("freeing unlinked files");
    step()
}
