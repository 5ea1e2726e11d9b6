//! Mounts a volume on this node: takes a journal, and replays all dirty journals that have no owner.
//!
//! A journal belongs to the node that holds its glock in EX. A mounting node takes the first free journal, and replays
//! it if it is dirty. After the whole cluster went down, the first node also replays the other journals. One glock
//! serializes all mounts. When a node opens the lockspace, the cluster may assign it replays, which it runs before it
//! takes any lock ([`super::recover`]).
//!
//! A dead node may leave files that are unlinked but not freed, and another node must search for them. A clean journal
//! does not prove that this search has happened, because a tool or a kernel may have replayed the journal without a
//! search. So a second mark, *settled*, says that a journal needs no search ([`journal::Head::is_settled`]). A mounting
//! node that finds a journal without this mark takes over the search, and marks that journal settled. The node's own
//! journal becomes settled only if the node unmounts after finishing the search. If the node crashes first, another
//! node therefore takes over the search.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use dlm_locks::glocks::{GlockConfig, GlockError, Glocks, Holder};
use dlm_locks::{GlockName, GlockType, HolderFlags, Lockspace, Owner, SessionId, State};
use fs_core::gfs2::JournalFiles;
use fs_core::gfs2::disk::StatfsChange;
use fs_core::gfs2::journal::{self, Store};
use fs_core::gfs2::quota::Pending;
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::recover::{Clean, MOUNT, look};
use super::{Cancel, NodeConfig, NodeError, counting};
use crate::budget::BUDGET;
use crate::cache::{ALL, Cache};
use crate::error::IoError;
use crate::glock_request;
use crate::store::{Counter, VolumeError};
use crate::trylock::Trylock;
use crate::vfs::{
    Filesystem, Groups, Hooks, Orphans, QuotaMode, Quotas, Retirement, SharedDirectories,
};
use crate::volume::{Log, Uncached, Volume, now};

/// How long a node waits for a journal. A crashed predecessor's journal becomes free after the fence and the replay.
const JOURNAL_WAIT_MAX: Duration = Duration::from_secs(60);
/// The interval between two attempts to take a journal.
const JOURNAL_WAIT: Duration = Duration::from_millis(100);
/// How long an unmount waits for a glock of the volume's statfs or quota totals. A dead node holds these glocks until
/// its fence, even if it has only read the totals.
const PUBLISHING_WAIT_MAX: Duration = Duration::from_secs(2);

/// The ownership of a journal. On a read-only volume a node owns none.
#[derive(Default)]
pub(super) struct Mounted {
    number: usize,
    holders: Mutex<Option<Holders>>,
    /// Journals that were dirty and unowned at mount.
    found_dirty: u64,
    /// Whether an unowned journal was not settled at mount, or had unpublished statfs or quota changes.
    found_left: bool,
}

/// The glocks that a journal's owner holds while the volume is mounted.
struct Holders {
    _journal: Holder,
    /// The file with the owner's statfs changes. The journal's next owner reads it, and a replay writes it bypassing
    /// all caches, so no other node may cache it.
    _numbers: Holder,
    /// The file with the owner's quota changes, held for the same reason.
    _quotas: Holder,
}

pub(super) const fn journal_glock(number: usize) -> GlockName {
    GlockName {
        kind: GlockType::Journal,
        number: number as u64,
    }
}

/// Mounts the volume for a session that has its lockspace open.
pub(super) fn mount(
    config: &NodeConfig,
    cache: Arc<Cache>,
    retirement: Arc<Retirement>,
    lockspace: &Lockspace,
    cancel: &Cancel,
) -> Result<(Arc<Filesystem>, Mounted), NodeError> {
    let volume = Arc::clone(&cache.volume);
    let orphans = Orphans::new();
    let hooks = Hooks {
        wanted: orphans.wanted(),
        volume: Arc::clone(&volume),
        cache: Arc::clone(&cache),
        retirement: Arc::clone(&retirement),
    };
    let glock_config = GlockConfig {
        hold: config.hold,
        instantiate: false,
        ..GlockConfig::default()
    };
    let glocks = Glocks::new(lockspace, Arc::new(hooks), glock_config);
    glocks.shrink_above(BUDGET.glocks());
    // The glock is not cached, so that a dead node holds it only if it died while mounting.
    let one = lock(&glocks, MOUNT, HolderFlags::NOCACHE, cancel).map_err(IoError::from)?;
    // No glock protects the blocks that were read so far.
    volume.forget_all();
    let (mounted, quotas) = if volume.store().is_read_only() {
        (Mounted::default(), None)
    } else {
        volume.device().check_inherited_counters()?;
        let (mounted, not_settled) = claim(&volume, &glocks, config.quotas, cancel)?;
        read_index(&volume, &glocks, cancel)?;
        let quotas = Quotas::new(config.quotas, &volume, mounted.number);
        let quotas = quotas.map_err(VolumeError::from)?;
        start_counting(&volume, &glocks, mounted.number, cancel)?;
        // This is the last step that can fail: until here the journal is clean, and the node can simply leave.
        open_log(&volume, mounted.number, retirement.client.id())?;
        if mounted.found_unfinished() {
            orphans.owe_search(true);
        }
        mark_settled(&volume, &not_settled);
        (mounted, quotas)
    };
    let journals = volume.system().journals.len();
    let filesystem = Arc::new(Filesystem {
        quotas,
        groups: Groups::new(volume.index().groups().len(), mounted.number, journals),
        volume,
        cache,
        glocks,
        orphans,
        directory_turn: OnceLock::new(),
        directories: SharedDirectories::new(lockspace),
        accessed_files: Mutex::default(),
        retirement,
    });
    // A weak reference avoids a cycle, because the cache owns the volume.
    let written = Arc::downgrade(&filesystem.cache);
    filesystem.volume.log().set_data(move |number| {
        let inode = written.upgrade().and_then(|cache| cache.cached(number));
        inode.map_or(Ok(()), |inode| inode.write_back(ALL))
    });
    drop(one);
    Ok((filesystem, mounted))
}

fn lock(
    glocks: &Glocks,
    name: GlockName,
    flags: HolderFlags,
    cancel: &Cancel,
) -> Result<Holder, GlockError> {
    lock_in(glocks, name, State::Ex, flags, cancel)
}

fn lock_in(
    glocks: &Glocks,
    name: GlockName,
    state: State,
    flags: HolderFlags,
    cancel: &Cancel,
) -> Result<Holder, GlockError> {
    let asking = glocks.lock_async(glock_request(name, state, flags, Owner(0)));
    let answer = Handle::current().block_on(cancel.or(asking));
    answer.unwrap_or(Err(GlockError::Interrupted))
}

/// Reads the index of resource groups under its glock. The node has replayed the journals that have no owner.
fn read_index(volume: &Volume, glocks: &Glocks, cancel: &Cancel) -> Result<(), NodeError> {
    let name = GlockName::inode(volume.system().group_index);
    let holder = lock_in(glocks, name, State::Sh, HolderFlags::empty(), cancel);
    let _holder = holder.map_err(IoError::from)?;
    volume.set_index(volume.read_index(&Uncached::new(volume))?);
    Ok(())
}

/// Takes a journal, and replays all dirty journals that have no owner. Also returns the other unowned journals that are
/// not settled.
fn claim(
    volume: &Volume,
    glocks: &Glocks,
    quotas: QuotaMode,
    cancel: &Cancel,
) -> Result<(Mounted, Vec<Clean>), NodeError> {
    let until = Instant::now() + JOURNAL_WAIT_MAX;
    let mut own: Option<Mounted> = None;
    let (mut found_dirty, mut found_left) = (0, false);
    let mut not_settled = Vec::new();
    let mut has_warned = false;
    loop {
        let system = volume.find_system().map_err(VolumeError::from)?;
        let journals = system.journals.len();
        for (number, files) in system.journals.iter().enumerate() {
            // An unresponsive node keeps its journal unless no other journal is free.
            let need = if has_warned && own.is_none() {
                Trylock::Needed
            } else {
                Trylock::Optional
            };
            let flags = need.quiet() | HolderFlags::NOCACHE;
            let holder = match lock(glocks, journal_glock(number), flags, cancel) {
                Ok(holder) => holder,
                Err(GlockError::TryFailed) => continue,
                Err(error) => return Err(IoError::from(error).into()),
            };
            let clean = super::recover::replay(volume, number)?;
            found_dirty += u64::from(clean.was_dirty);
            found_left |= !clean.head.is_settled();
            if own.is_some() {
                found_left |= has_unpublished(volume, files, quotas);
                not_settled.extend(Some(clean).filter(|clean| !clean.head.is_settled()));
            } else {
                let hold = |file| {
                    let holder = lock(glocks, GlockName::inode(file), HolderFlags::empty(), cancel);
                    holder.map_err(IoError::from)
                };
                let holders = Holders {
                    _journal: holder,
                    _numbers: hold(files.statfs)?,
                    _quotas: hold(files.quota)?,
                };
                own = Some(Mounted {
                    number,
                    holders: Mutex::new(Some(holders)),
                    ..Mounted::default()
                });
            }
        }
        match own {
            Some(own) => {
                let own = Mounted {
                    found_dirty,
                    found_left,
                    ..own
                };
                return Ok((own, not_settled));
            }
            None if Instant::now() < until => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(
                        "all {journals} journals of the volume are in use; waiting up to {} s for one to become free, \
                         or for fs-node add-journals on a host that has it mounted",
                        JOURNAL_WAIT_MAX.as_secs()
                    );
                }
                Handle::current().block_on(cancel.or(sleep(JOURNAL_WAIT)))?;
            }
            None => return Err(VolumeError::Journals { journals }.into()),
        }
    }
}

/// Returns whether a journal's last owner has left changes that this node can publish.
fn has_unpublished(volume: &Volume, files: &JournalFiles, quotas: QuotaMode) -> bool {
    let raw = Uncached::new(volume);
    journal::numbers(&raw, files.statfs).is_ok_and(|left| left != StatfsChange::default())
        || quotas != QuotaMode::Off
            && Pending::read(&raw, files.quota).is_ok_and(|left| left.changes().next().is_some())
}

/// Marks these journals as settled, so that later mounts need not search for their last owners' unlinked inodes. The
/// caller has claimed its own journal, and still holds the glock that prevents other nodes from taking these journals.
fn mark_settled(volume: &Volume, journals: &[Clean]) {
    for Clean { journal, head, .. } in journals {
        let (address, block) = head.settled(journal, now()).block(journal);
        if let Err(error) = Uncached::new(volume).write(address, block) {
            tracing::warn!(
                %error,
                "cannot update a journal header, so the next mount will search for unlinked files again"
            );
        }
    }
}

/// Starts to use the write counter of the journal `number`, which the node owns.
fn start_counting(
    volume: &Volume,
    glocks: &Glocks,
    number: usize,
    cancel: &Cancel,
) -> Result<(), NodeError> {
    let blocks = match counting::counter_blocks(volume, number) {
        Ok(blocks) => blocks,
        Err(error) => {
            tracing::warn!(%error, "the node may not notice if its storage loses writes; check the volume with fsck.gfs2");
            return Ok(());
        }
    };
    // The node that has added this journal may still have the two inodes in its own journal. Make it write and revoke
    // them now, because a later write-back or replay would reset the counter.
    for block in blocks {
        let holder = lock(
            glocks,
            GlockName::inode(block),
            HolderFlags::NOCACHE,
            cancel,
        );
        drop(holder.map_err(IoError::from)?);
    }
    volume.device().check_inherited_counters()?;
    let counter = Counter::new(blocks, volume.superblock().geometry.block_bytes());
    let started = volume.device().start_counting(number, counter);
    Ok(started.map_err(VolumeError::Write)?)
}

/// Opens the clean journal `number` for writing. The caller holds its glocks.
fn open_log(volume: &Volume, number: usize, session: SessionId) -> Result<(), VolumeError> {
    let files = volume.system().journals[number];
    let (journal, head) = look(&Uncached::new(volume), files)?;
    let local = journal::numbers(volume, files.statfs)?;
    let machine = journal::Log::new(journal, &head, local).of_session(session.0);
    volume.set_log(Log::new(machine));
    // From here on, a survivor can identify the journal's owner.
    volume.log().claim(volume).map_err(VolumeError::Write)
}

impl Mounted {
    pub(super) const fn journal(&self) -> usize {
        self.number
    }

    /// Returns how many journals were dirty and unowned at mount.
    pub(super) const fn found_dirty(&self) -> u64 {
        self.found_dirty
    }

    /// Returns whether an unowned journal showed at mount that a dead node's work is unfinished.
    pub(super) const fn found_unfinished(&self) -> bool {
        self.found_left
    }

    /// Writes everything back, publishes the node's quota and statfs changes, and leaves a clean journal.
    fn unmount(&self, filesystem: &Filesystem) -> Result<(), IoError> {
        let volume = &filesystem.volume;
        if volume.store().is_read_only() {
            return Ok(());
        }
        let lease = filesystem.retirement.client.lease();
        lease.map_err(|lost| IoError::SessionLost(lost.to_string()))?;
        loop {
            filesystem.flush_times(Owner(0))?;
            let stored = self.publish(filesystem)?;
            filesystem.sync_all()?;
            let ended = volume
                .log()
                .end(volume, stored, !filesystem.orphans.owes_search());
            if ended.map_err(|error| filesystem.withdraw(&error))? {
                return Ok(());
            }
        }
    }

    /// Publishes the node's quota and statfs changes, unless another node keeps the totals. The changes then stay in
    /// the journal's files. The node that replays a dead node's journal publishes them, and so does the next mount.
    /// Returns the statfs changes that stay.
    fn publish(&self, filesystem: &Filesystem) -> Result<StatfsChange, IoError> {
        // These counts are no reason to have an unresponsive node fenced.
        let owner = filesystem.glocks.housekeeper();
        let has_quotas = filesystem.publish_quotas_within(owner, PUBLISHING_WAIT_MAX)?;
        let has_statfs = filesystem.publish_statfs(owner, self.number, PUBLISHING_WAIT_MAX)?;
        if !(has_quotas && has_statfs) {
            tracing::warn!(
                "another node does not release the volume's totals; df and quotas on other hosts omit this node's \
                 last changes until that node is fenced, or until the next mount on any host"
            );
        }
        match has_statfs {
            true => Ok(StatfsChange::default()),
            false => filesystem.store_statfs(self.number),
        }
    }

    /// Unmounts, and releases all glocks.
    pub(super) fn leave(&self, filesystem: &Filesystem) -> Result<(), IoError> {
        filesystem.orphans.stop();
        let result = self.unmount(filesystem);
        filesystem.cache.close_all();
        let holders = self.holders.lock();
        drop(holders.unwrap_or_else(PoisonError::into_inner).take());
        filesystem.orphans.end();
        filesystem.glocks.release_all();
        result
    }
}
