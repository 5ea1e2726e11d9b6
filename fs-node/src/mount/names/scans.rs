//! Prefetches the glocks (cluster locks) and blocks of a directory's inodes during a *scan*, in which a thread uses the
//! names of a listing one by one, as `ls -l` and `rm -r` do.
//!
//! Without prefetching, the thread would wait for a lock server and for the disk once for each file. But prefetching
//! takes glocks away from other nodes, so it is limited by *credit*: each name that the thread uses allows a few more
//! inodes to be prefetched. The glocks are taken in EX only while the thread removes every file that it finds.
//!
//! `rsync` and `git status` have the names from elsewhere, and do not list the directory. So a thread also counts as
//! scanning while it looks up one file after another that this mount has never seen. That applies only to a small
//! directory, because the order of the names is unknown, and only if no other node is changing the directory.

use dlm_locks::GlockName;
use fs_core::gfs2::directory::{self, Found, Listed};
use fs_core::gfs2::disk::{Dinode, FileType};

use super::NameWork;
use super::state::{AHEAD_MAX, Scan};
use crate::mount::call::Call;

/// The credit that a thread needs before a prefetch begins, and the maximum credit.
const AHEAD_MIN: usize = 16;
/// The maximum number of tracked threads. One more makes the daemon forget all scans.
const SCANS_MAX: usize = 256;

impl NameWork {
    /// Returns whether the caller is the last thread that has listed the request's directory.
    pub(super) fn is_scanning(&self, call: &Call) -> bool {
        self.is_shared && call.caller.pid != 0 && call.inode.state().lister == call.caller.pid
    }

    /// Notes a lookup in the directory `parent`, and returns whether it continues a scan without a listing.
    pub(super) fn scans_unlisted(&self, call: &Call, parent: &Dinode, found: Found) -> bool {
        let is_candidate = self.is_shared
            && call.caller.pid != 0
            && parent.entries as usize <= AHEAD_MAX
            && found.kind != FileType::Directory
            && self.inodes.get(found.inum.address).is_none()
            && !call.inode.state().is_contended();
        is_candidate && self.with_scan(call, |scan| scan.note_unseen(call.inode.number))
    }

    /// Notes that a scanning caller uses an inode of the request's directory, and returns whether to call
    /// [`Self::prefetch_from`].
    pub(super) fn note_scan_step(&self, call: &Call, found: Found, removes: bool) -> bool {
        let (number, is_directory) = (found.inum.address, found.kind == FileType::Directory);
        let cached = call.filesystem().glocks.cached(GlockName::inode(number));
        self.with_scan(call, |scan| {
            scan.note(found, removes && !is_directory);
            let has_credit = scan.credits[usize::from(is_directory)] >= AHEAD_MIN;
            has_credit && scan.missed != number && !cached.covers(scan.state())
        })
    }

    /// Prefetches the inode under `name`, and the following inodes of the same kind (directories or non-directories).
    /// The caller holds no glock. Errors are ignored here, and are left to the requests that need those inodes.
    pub(super) fn prefetch_from(&self, call: &Call, name: &[u8], found: Found) {
        let (filesystem, is_directory) = (call.filesystem(), found.kind == FileType::Directory);
        let (state, credit) = self.with_scan(call, |scan| {
            scan.missed = found.inum.address;
            (scan.state(), scan.credits[usize::from(is_directory)])
        });
        let Ok((holder, dinode)) = call.read_dinode() else {
            return;
        };
        // Some programs sort the names first, so a small directory is prefetched from its start.
        let cookie = match dinode.entries as usize <= AHEAD_MAX {
            true => 0,
            false => directory::cookie_at(name),
        };
        let listed = directory::list_from(&*filesystem.volume, &dinode, cookie, AHEAD_MAX);
        drop(holder);
        let is_wanted = |entry: &&Listed| {
            let glock = GlockName::inode(entry.found.inum.address);
            (entry.found.kind == FileType::Directory) == is_directory
                && !matches!(&entry.name[..], b"." | b"..")
                && !filesystem.glocks.cached(glock).covers(state)
        };
        let names = listed.map(|batch| batch.names).unwrap_or_default();
        let wanted = names.iter().filter(is_wanted).take(credit);
        let numbers = Vec::from_iter(wanted.map(|entry| entry.found.inum.address));
        self.with_scan(call, |scan| {
            let credit = &mut scan.credits[usize::from(is_directory)];
            *credit = credit.saturating_sub(numbers.len());
        });
        filesystem.fetch_inodes(self.scans.task, numbers, state, is_directory);
    }

    fn with_scan<T>(&self, call: &Call, work: impl FnOnce(&mut Scan) -> T) -> T {
        let mut threads = self.scans.threads.lock();
        if threads.len() >= SCANS_MAX && !threads.contains_key(&call.caller.pid) {
            threads.clear();
        }
        work(threads.entry(call.caller.pid).or_default())
    }
}
