//! Stops a program that has lost a *lock file* while its node was dead.
//!
//! Programs such as git, borg and Dovecot take a lock by creating a name that must not exist yet. Such a lock can be
//! lost without the program's knowledge:
//!
//! 1. A process on host A creates its lock file. Then the cluster declares A's node dead.
//! 2. A program on host B removes the file as stale, and takes the lock.
//! 3. A's mount rejoins the cluster, and the process continues as if it still held the lock.
//!
//! The daemon cannot tell a lock file from another file. So it records every name that a running process has created
//! *exclusively* (`table.rs`), until this mount removes or renames that name. Before a new node serves the mount, it
//! looks all these names up. If a name is missing or leads to another inode, its process is *barred*: all of that
//! process's requests fail with `EIO`. Replacing the mount would not be enough, because a process that uses absolute
//! paths would continue on the new mount.
//!
//! Other nodes also remove such names for ordinary reasons, as in a spool directory. While the node is alive, a
//! periodic check therefore drops the records of names that are gone.

mod table;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::gfs2::directory;
use fs_core::gfs2::disk::Inum;

use self::table::{Process, Record, Table};
use crate::filesystem::mount::basics::Basics;
use crate::filesystem::mount::call::Call;
use crate::filesystem::mount::callers::caller::{Caller, has_ended, proc_file, program_of};
use crate::filesystem::mount::inodes::Inodes;
use crate::filesystem::mount::life::Life;
use crate::filesystem::mount::reply::{EIO, Errno};
use crate::filesystem::mount::tasks::{Spawn, Tasks};
use crate::filesystem::node::Node;
use crate::filesystem::stop_points::stop_point;
use crate::filesystem::vfs::Filesystem;
use crate::filesystem::{glock_request, locked};

/// How long the periodic check waits for a directory's glock.
const GLOCK_WAIT_MAX: Duration = Duration::from_millis(100);

/// The records of a mount, which outlast its nodes.
#[derive(Default)]
struct Records {
    /// Take no other mutex while holding this one.
    table: Mutex<Table>,
    /// Whether any process is barred, so that other requests need not look at the table.
    has_barred: AtomicBool,
    is_checking: AtomicBool,
}

impl Records {
    /// Drops the records of the processes for which `is_gone` holds.
    fn drop_processes(&self, is_gone: impl Fn(Process) -> bool) {
        let mut gone = locked(&self.table).processes();
        gone.retain(|&process| is_gone(process));
        let mut table = locked(&self.table);
        for process in gone {
            table.drop_process(process);
        }
        self.has_barred.store(table.has_barred(), Ordering::SeqCst);
    }

    /// Groups the records by their directory.
    fn by_directory(&self) -> BTreeMap<(u64, u64), Vec<Record>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for record in locked(&self.table).records() {
            let Inum { formal, address } = record.directory;
            groups.entry((address, formal)).or_default().push(record);
        }
        groups
    }
}

/// Checks the records against the volume, through one node.
pub(crate) struct LockFiles {
    records: Arc<Records>,
    /// Whether the mount may rejoin. If not, no name is recorded.
    is_enabled: bool,
    node: Node,
    filesystem: Arc<Filesystem>,
    inodes: Arc<Inodes>,
    tasks: Arc<Tasks>,
    life: Arc<Life>,
}

impl Spawn for LockFiles {
    fn tasks(&self) -> &Arc<Tasks> {
        &self.tasks
    }
}

/// Returns the process with this id. Its start time tells it from a later process with the same id.
///
/// Reading the start time waits for an `execve` of that process, which may need the daemon in order to close a file. So
/// the thread that reads the requests must not call this.
fn process(id: u32) -> Option<Process> {
    const START_TIME_AFTER_NAME: usize = 19;
    let stat = proc_file(id, "stat")?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    let started = fields.nth(START_TIME_AFTER_NAME)?.parse().ok()?;
    Some(Process { id, started })
}

impl LockFiles {
    /// After a rejoin, the records of the `previous` daemon stay valid.
    pub(super) fn new(basics: &Basics, previous: Option<&Self>) -> Self {
        Self {
            records: previous.map_or_else(Arc::default, |it| Arc::clone(&it.records)),
            is_enabled: basics.options.may_rejoin,
            node: basics.node.clone(),
            filesystem: Arc::clone(&basics.filesystem),
            inodes: Arc::clone(&basics.inodes),
            tasks: Arc::clone(&basics.tasks),
            life: Arc::clone(&basics.life),
        }
    }

    /// Takes over the records that a killed daemon has left in the file `path`, and keeps a copy there from now on.
    pub(super) fn open(&self, path: &Path) {
        if let Err(error) = locked(&self.records.table).open_copy(path) {
            tracing::warn!(%error, "if this daemon is killed, programs may lose lock files without an error; make {} writable", path.display());
        }
    }

    /// Removes the copy, because the mount has ended in order.
    pub(crate) fn close(&self) {
        locked(&self.records.table).remove_copy();
    }

    /// Fails if the caller's process is barred.
    pub(crate) fn admit(&self, caller: Caller) -> Result<(), Errno> {
        let is_barred = self.records.has_barred.load(Ordering::SeqCst)
            && (caller.process()).is_some_and(|id| locked(&self.records.table).is_barred(id));
        if is_barred { Err(EIO) } else { Ok(()) }
    }

    /// Records that the caller has exclusively created `name` in the request's directory, for the inode `inode`.
    pub(crate) fn note_exclusive(&self, call: &Call, name: &[u8], inode: Inum) {
        let files = &self.records;
        if !self.is_enabled {
            return;
        }
        // Most callers are the main thread of a known process, which saves reading `/proc`.
        let known = |id| locked(&files.table).process(id);
        let creator = known(call.caller.pid).or_else(|| {
            let id = call.caller.process()?;
            known(id).or_else(|| process(id))
        });
        let Some(creator) = creator else { return };
        if locked(&files.table).is_full() {
            files.drop_processes(|it| has_ended(it.id));
        }
        let record = Record {
            directory: call.inode.inum(),
            name: name.to_vec(),
            inode,
            creator,
        };
        locked(&files.table).insert(record);
    }

    /// Records that this mount has removed or replaced `name` in the request's directory. Its creator expects that.
    pub(crate) fn note_unnamed(&self, call: &Call, name: &[u8]) {
        if self.is_enabled {
            locked(&self.records.table).remove_name(call.inode.number, name);
        }
    }

    /// Records that a rename has given `name` in the request's directory to the inode `moved`. The new name is
    /// exclusive if the rename could not have replaced a file (`is_no_replace`), or moves a directory, which can
    /// replace only an empty directory. Any other rename usually publishes a finished file, as git does with
    /// `index.lock`.
    pub(crate) fn note_renamed_to(
        &self,
        call: &Call,
        name: &[u8],
        moved: Option<u64>,
        is_no_replace: bool,
    ) {
        self.note_unnamed(call, name);
        let moved = moved.and_then(|number| self.inodes.get(number));
        if let Some(inode) = moved.filter(|it| is_no_replace || it.state().sent.is_directory()) {
            self.note_exclusive(call, name, inode.inum());
        }
    }

    /// Bars the processes that have lost an exclusive name. A new node calls this before it serves the mount.
    pub(crate) fn bar_losers(&self) {
        let files = &self.records;
        files.drop_processes(|it| process(it.id) != Some(it));
        for ((number, _), records) in files.by_directory() {
            let holder = self
                .tasks
                .as_task(|owner| self.tasks.hold_attributes(owner, number));
            for record in records {
                // A name that cannot be read counts as lost.
                if holder.is_ok() && self.is_in_place(&record) {
                    continue;
                }
                if locked(&files.table).bar(&record) {
                    let path = self
                        .inodes
                        .path_of(0, Some((number, record.name.as_slice().into())));
                    let path = path.unwrap_or_else(|| record.name.escape_ascii().to_string());
                    tracing::warn!(
                        path,
                        program = program_of(record.creator.id),
                        "this program may have lost a lock file, because a name that it created exclusively was \
                         removed or replaced while the node was dead; all its calls on the mount fail with EIO, so \
                         restart it"
                    );
                }
                files.has_barred.store(true, Ordering::SeqCst);
            }
        }
    }

    /// Starts to drop the records of processes that have ended, and of names that other nodes have removed.
    pub(crate) fn check(self: &Arc<Self>) {
        let files = &self.records;
        files.drop_processes(|it| has_ended(it.id));
        if locked(&files.table).is_empty() || files.is_checking.swap(true, Ordering::SeqCst) {
            return;
        }
        self.spawn_apart(|this, _| {
            // This task's requests never cause an unresponsive node to be declared dead.
            if let Some(owner) = this.filesystem.glocks.housekeeper() {
                this.drop_removed_names(owner);
            }
            this.records.is_checking.store(false, Ordering::SeqCst);
        });
    }

    fn drop_removed_names(&self, owner: Owner) {
        for ((number, _), mut records) in self.records.by_directory() {
            let request =
                glock_request(GlockName::inode(number), State::Sh, HolderFlags::ANY, owner);
            let Ok(_holder) = self.filesystem.glocks.lock_within(request, GLOCK_WAIT_MAX) else {
                continue;
            };
            records.retain(|record| !self.is_in_place(record));
            if records.is_empty() {
                continue;
            }
            // Without a valid lease, the reads prove nothing about the time in which the node was alive.
            if self.node.is_paused()
                || self.node.lease().is_err()
                || self.life.check_serving().is_err()
            {
                return;
            }
            for record in &records {
                locked(&self.records.table).remove(record);
            }
            stop_point("removed-names-dropped");
        }
    }

    /// Returns whether a name still leads to its inode. The caller holds the directory's glock.
    fn is_in_place(&self, record: &Record) -> bool {
        let parent = self.filesystem.inode(record.directory.address).ok();
        let parent = parent.filter(|it| it.inum == record.directory && it.links > 0);
        let found =
            parent.map(|it| directory::look_up(&*self.filesystem.volume, &it, &record.name));
        matches!(found, Some(Ok(Some(found))) if found.inum == record.inode)
    }
}
