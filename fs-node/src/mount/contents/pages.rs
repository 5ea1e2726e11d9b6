//! Invalidates the kernel's cached pages on behalf of a file's state machine (`machine.rs`), and tells the state
//! machine when the node has to give up the file's glock (cluster lock).
//!
//! The kernel uses cached pages without asking the daemon, so the node keeps the glock for as long as pages may be
//! cached. This is called a *loan*. Pages are invalidated for two purposes. A *recall* invalidates all pages and ends
//! the loan, because another node wants the glock. A *repair* invalidates the pages that may lack the data of one of
//! this node's own writes.
//!
//! # Kernel assumptions
//!
//! - An invalidation unmaps a page and writes it back before it drops the page. Otherwise a recall would lose data that
//!   programs have stored through a mapping. Test: `atomic_additions_all_count`.
//! - If a repair stalls, it is waiting for a page that stays locked until the write's reply, so the daemon replies
//!   early. A repair counts as stalled if its thread is asleep while no other request of the file can proceed, or has
//!   been asleep for a second. If it were waiting for something else, a read could briefly see the old data. Test:
//!   `writes_and_stores_share_a_page`.

use std::mem::take;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::thread::sleep;
use std::time::Instant;

use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::kernel_cache::Purpose;
use fs_core::mounted_file::Input;
use fs_node_filesystem::for_mount::glock_request;

use super::Contents;
use crate::mount::callers::caller::{OwnThread, Status, has_ended};
use crate::mount::connection::own_calls::{self, touch};
use crate::mount::inodes::Inode;
use crate::mount::kernels::last_page::patience;
use crate::mount::tasks::users;
use crate::mount::tasks::{Pool, Spawn};
use crate::mount::threads::{ASLEEP_MAX, POLL_INTERVAL};

impl Contents {
    /// Takes the glock for a loan.
    pub(super) fn acquire(self: &Arc<Self>, inode: Arc<Inode>, state: State) {
        let is_access = state == State::Sh && self.options.atime && {
            let mut known = inode.state();
            !known.is_contended() && known.has_waiting_read()
        };
        let cached = || {
            (self.filesystem).hold_with(Owner::default(), inode.number, state, HolderFlags::NOBLOCK)
        };
        if !is_access && let Ok(_holder) = cached() {
            return self.step(&inode, Input::Granted);
        }
        self.spawn(Pool::Helpers, move |contents, owner| {
            let (filesystem, number) = (&contents.filesystem, inode.number);
            contents.tasks.users.begin(
                owner,
                inode.state().thread,
                users::Purpose::File(inode.number),
            );
            let mut has_withdrawn = false;
            let mut hold = |state| {
                let request =
                    glock_request(GlockName::inode(number), state, HolderFlags::empty(), owner);
                filesystem.glocks.lock_unless(request, || {
                    has_withdrawn = contents.withdraw_killed(&inode);
                    has_withdrawn
                })
            };
            let held = contents.counters.waits.time("glock", || {
                // Set the access time before the loan begins: that needs EX, which would recall a shared loan.
                if is_access {
                    // Wait here, because `attributes` would not give up.
                    drop(hold(State::Sh)?);
                    let dinode = filesystem.attributes(owner, number);
                    let has_tried = filesystem.has_tried_for_access(number);
                    if let Ok(dinode) = dinode
                        && (!has_tried
                            || filesystem.glocks.cached(GlockName::inode(number)) == State::Ex)
                    {
                        filesystem.accessed(owner, &dinode);
                    }
                }
                hold(state)
            });
            match held {
                Ok(_holder) => contents.step(&inode, Input::Granted),
                Err(_) if has_withdrawn => {}
                Err(_) => contents.step(&inode, Input::Denied),
            }
        });
    }

    /// Fails the jobs of killed programs that wait for a file's loan. If no request is left, also ends the state
    /// machine's wait for the glock, and returns true.
    fn withdraw_killed(self: &Arc<Self>, inode: &Arc<Inode>) -> bool {
        // During a pause, `Replies::end_waits` replies to killed programs.
        if !self.is_shared || self.life.pause_length().is_some() {
            return false;
        }
        let mut killed = inode.state().file.withdrawable_jobs();
        killed.retain(|&(id, thread)| match Status::of(thread) {
            Some(status) => status.has_fatal_signal(),
            // Read-ahead can outlive its program, and other programs wait in the kernel for the pages that it has
            // locked.
            None => has_ended(thread) && inode.state().is_waiting_read(id),
        });
        let mut steps = self.steps(inode);
        for job in killed {
            if steps.state.file.withdrawable_jobs().contains(&job) {
                steps.step(Input::Abandoned(job.0));
            }
        }
        // This must happen under the same mutex, or it would fail a request that has arrived in between.
        let is_needless = !steps.state.file.has_transfers();
        if is_needless {
            steps.step(Input::Denied);
        }
        steps.act();
        is_needless
    }

    pub(super) fn start_invalidation(
        self: &Arc<Self>,
        inode: Arc<Inode>,
        purpose: Purpose,
        pages: Vec<Range<u64>>,
    ) {
        // In a pause, the threads of the usual pool may all be blocked until it ends.
        let pool = match self.life.is_paused() {
            true => Pool::Helpers,
            false => Pool::Invalidations,
        };
        let began = self.tasks.now();
        self.spawn(pool, move |contents, _| {
            if let Purpose::Repair(id) = purpose {
                let thread = Some(OwnThread::current());
                inode.state().busy().repairs.insert(id, thread);
            }
            contents.drop_pages(&inode, purpose, &pages);
            let mut steps = contents.steps(&inode);
            if let Purpose::Repair(id) = purpose {
                steps.state.busy().repairs.remove(&id);
            }
            let began = (steps.state.if_busy()).map_or(began, |it| it.served_at.max(began));
            steps.step(Input::Invalidated(
                purpose,
                contents.tasks.now().since(began),
            ));
            steps.act();
        });
    }

    /// Waits for the kernel's inode lock on a file, which an appending thread holds until it has sent its last part.
    /// The FUSE request of this own call informs the state machine (`fuse/dispatch.rs`), so this function only has to
    /// watch for a writer that is stuck.
    pub(super) fn await_writer(self: &Arc<Self>, inode: &Arc<Inode>, id: u64) {
        let inum = inode.inum();
        let lock = move |root: BorrowedFd<'_>| touch(root, inum);
        let (_, result) = (self.own_calls).start(own_calls::Purpose::AwaitWriter(id), lock);
        let (mut latest, mut since) = (id, Instant::now());
        let awaited_part = || inode.state().file.awaited_part(id);
        while let Some(part) = awaited_part() {
            if part != latest || self.life.pause_length().is_some() {
                (latest, since) = (part, Instant::now());
            }
            if since.elapsed() > ASLEEP_MAX {
                return self.step(inode, Input::WriterOverdue(id));
            }
            let ended = result.recv_timeout(ASLEEP_MAX / 10);
            if !matches!(ended, Err(RecvTimeoutError::Timeout)) {
                // If the request has arrived, the record has ended, and this step changes nothing.
                return self.step(inode, Input::WriterUnreachable(id));
            }
        }
    }

    /// Delays a write's reply until its repair has ended, or is blocked on a page that stays locked until the reply.
    /// The state machine only suspects that the repair is blocked, and the repair's thread may be waiting for a CPU.
    pub(super) fn await_repair(&self, inode: &Inode, id: u64) {
        let (mut asleep_at, mut stuck_at) = (None, None);
        loop {
            let Some(thread) = inode.state().busy().repairs.get(&id).copied() else {
                return;
            };
            let is_asleep = || thread.is_some_and(|it| it.is_asleep_in(libc::SYS_writev));
            let may_sleep = thread.is_some_and(|it| !it.is_running());
            asleep_at = may_sleep.then(|| asleep_at.unwrap_or_else(Instant::now));
            let is_stuck = || {
                self.connection.kernel().readers.has_read_all()
                    && !inode.state().file.may_delay_repair(id)
                    && is_asleep()
            };
            let seems_stuck = may_sleep && is_stuck();
            stuck_at = stuck_at
                .filter(|_| may_sleep)
                .or_else(|| seems_stuck.then(Instant::now));
            let patience = patience(inode, id);
            if asleep_at.is_some_and(|at| at.elapsed() > ASLEEP_MAX)
                || stuck_at.is_some_and(|at| seems_stuck && at.elapsed() >= patience)
            {
                return;
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Makes the kernel drop an inode's attributes, although the node keeps its glock.
    pub(crate) fn drop_attributes(&self, number: u64) {
        let inode = self.inodes.get(number);
        if inode.is_some_and(|inode| take(&mut inode.state().has_attributes)) {
            self.counters.invalidations.count("attributes");
            self.connection.kernel().drop_attributes(number);
        }
    }

    /// Begins to end a file's loan, without blocking.
    pub(crate) fn recall(self: &Arc<Self>, number: u64) {
        self.spawn(Pool::Recalls, move |contents, _| {
            let Some(inode) = contents.inodes.get(number) else {
                return;
            };
            if !contents.may_have_lease(&inode) {
                return contents.step(&inode, Input::Recalled);
            }
            contents.spawn_apart(move |contents, _| {
                contents.break_leases_before_recall(&inode);
                contents.step(&inode, Input::Recalled);
            });
        });
    }

    fn drop_pages(self: &Arc<Self>, inode: &Arc<Inode>, purpose: Purpose, pages: &[Range<u64>]) {
        self.counters.invalidations.count(match purpose {
            Purpose::Pass => "pages",
            Purpose::Repair(_) => "repair",
        });
        let duties = &self.filesystem.retirement.duties;
        let _duty = duties.begin("invalidating the kernel's page cache");
        let work = || {
            let (log, number) = (&self.request_log, inode.number);
            for run in pages {
                log.await_kernel(number, "drop pages", || {
                    self.connection.kernel().drop_pages(number, run.clone())
                });
            }
            self.step(inode, Input::Dropped(purpose));
            log.await_kernel(number, "end its write-backs", || {
                self.workarounds.await_leftover_write_backs(inode)
            });
        };
        (self.counters.waits).time("invalidation", || self.dropping_pages(inode, work));
    }
}
