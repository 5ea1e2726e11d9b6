//! The loop around each directory's [`fs_core::name_cache::NameCache`].

use std::mem::take;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

use dlm_locks::{GlockName, State};
use fs_core::name_cache::{Input, NameCache, Output};

use super::daemon::{Call, Daemon, until};
use super::inodes::{Errno, Inode, InodeState};
use super::unapplied::Subject;
use crate::filesystem::locked;

/// The kernel counts a lifetime in ticks of up to 10 ms, and rounds up at both ends.
const ROUNDING: Duration = Duration::from_millis(30);

/// How long after a change no name of the directory is cached. The next change would hold the directory's lock in the
/// kernel during most recalls, and another node would have to wait until the names run out.
const BUSY: Duration = Duration::from_millis(10);

impl Daemon {
    pub(super) fn step_names(self: &Arc<Self>, inode: &Arc<Inode>, input: Input) {
        self.step_names_locked(inode, inode.state(), input);
    }

    fn step_names_locked(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        mut state: MutexGuard<'_, InodeState>,
        input: Input,
    ) {
        if state.names.is_none() && !matches!(input, Input::Cached(_) | Input::Renaming(_)) {
            return;
        }
        let names = state.names.get_or_insert_with(|| {
            let abilities = self.abilities();
            let lifetime = (abilities.name_lifetime() + ROUNDING).as_micros() as u64;
            Box::new(NameCache::new(lifetime, abilities.expires_names))
        });
        let mut outputs = Vec::new();
        names.step(self.now(), input, &mut outputs);
        // Loans change under the inode's mutex, so that the glock sees them in the machine's order.
        let (glocks, glock) = (&self.filesystem.glocks, GlockName::inode(inode.number));
        for output in &outputs {
            if *output == Output::Lend(true) {
                locked(&self.inodes.with_names).insert(inode.number, Arc::clone(inode));
                glocks.lend_to_reader(glock);
            } else if *output == Output::Lend(false) {
                locked(&self.inodes.with_names).remove(&inode.number);
                glocks.lend(glock, State::Un);
            }
        }
        drop(state);
        for output in outputs {
            self.act_on_names(Arc::clone(inode), output);
        }
    }

    fn act_on_names(self: &Arc<Self>, inode: Arc<Inode>, output: Output) {
        match output {
            Output::Lend(_) => {}
            Output::Confirm => {
                locked(&self.to_confirm).push(inode);
                self.spawn(&self.confirming, |daemon, _| daemon.confirm());
            }
            Output::Expire(round, names) => self.spawn(&self.invalidations, move |daemon, _| {
                daemon.counters.invalidations.count("names");
                for name in names {
                    daemon.kernel().expire_name(inode.number, &name);
                }
                daemon.step_names(&inode, Input::Expired(round));
            }),
        }
    }

    /// Carries out [`Output::Confirm`] for all directories that have asked so far.
    fn confirm(self: &Arc<Self>) {
        let directories = take(&mut *locked(&self.to_confirm));
        if !directories.is_empty() {
            self.unapplied.await_applied(Subject::Name);
        }
        for inode in directories {
            self.step_names(&inode, Input::Confirmed);
        }
    }

    /// Keeps other nodes from seeing a change of these names while this kernel may still show the old state, which it
    /// does until the caller's thread has applied the answer. The caller holds the directories and the names' `inodes`
    /// in EX. Also drops the cached link counts of those inodes.
    ///
    /// A loan in EX makes even a reader on another node recall the names, and their expiry waits for that thread.
    pub(super) fn hide_change(self: &Arc<Self>, names: &[(&Arc<Inode>, &[u8])], inodes: &[u64]) {
        for &number in inodes {
            self.drop_link_count(number);
        }
        let is_cached = |&(directory, name): &(&Arc<Inode>, &[u8])| {
            directory.state().has_names(|names| names.may_have(name))
        };
        if !names.iter().any(is_cached) {
            return;
        }
        for &(directory, name) in names {
            if !directory.state().has_names(NameCache::is_lent) {
                self.step_names(directory, Input::Cached(name.to_vec()));
            }
            let state = directory.state();
            if state.has_names(NameCache::is_lent) {
                (self.filesystem.glocks).lend(GlockName::inode(directory.number), State::Ex);
            }
        }
    }

    /// Ends a directory's names, and waits until its loan is returned.
    pub(super) fn recall_names(self: &Arc<Self>, inode: &Arc<Inode>) {
        self.step_names(inode, Input::Recalled);
        until(|| {
            let is_recalled = inode.state().has_names(NameCache::is_recalled);
            if is_recalled {
                self.step_names(inode, Input::Tick);
            }
            !is_recalled
        });
    }

    /// Returns the loan of a directory that the kernel has forgotten, unless it has looked it up again.
    pub(super) fn evict_names(self: &Arc<Self>, inode: &Arc<Inode>) {
        let state = inode.state();
        if state.lookups == 0 && state.names.is_some() {
            self.step_names_locked(inode, state, Input::Evicted);
            self.inodes.remove_if_unused(inode.number);
        }
    }

    /// Returns the loans of directories whose names have run out.
    pub(super) fn tick_names(self: &Arc<Self>) {
        let directories = Vec::from_iter(locked(&self.inodes.with_names).values().cloned());
        for inode in directories {
            self.step_names(&inode, Input::Tick);
        }
    }
}

impl Call {
    /// Returns how long the kernel may cache a name of this directory. The caller holds its glock, and answers next.
    pub(super) fn lend_name(&self, name: &[u8]) -> Duration {
        let (daemon, state) = (&self.daemon, self.inode.state());
        let is_refused = state.has_names(|names| !names.may_cache(name));
        let is_busy = state.changed_at.is_some_and(|at| at.elapsed() < BUSY);
        if is_refused || is_busy || state.is_contended() || !self.caller.is_visible() {
            return Duration::ZERO;
        }
        daemon.unapplied.expect(self.caller, Subject::Name);
        daemon.step_names_locked(&self.inode, state, Input::Cached(name.to_vec()));
        daemon.abilities().name_lifetime()
    }

    /// Runs a rename, and follows the names that the kernel moves. `back` is set for an exchange.
    pub(super) fn moving_names<T>(
        &self,
        from: &[u8],
        (target, to): (&Self, &[u8]),
        back: bool,
        rename: impl FnOnce() -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        let daemon = &self.daemon;
        if !daemon.is_shared {
            return rename();
        }
        let mut begun = Vec::new();
        let mut begin = |directory: &Self, name: Option<&[u8]>| {
            daemon.step_names(&directory.inode, Input::Renaming(name.map(<[u8]>::to_vec)));
            begun.push(Arc::clone(&directory.inode));
        };
        begin(self, None);
        begin(target, None);
        let moves = [((self, from), (target, to)), ((target, to), (self, from))];
        let mut moves = moves.into_iter().take(1 + usize::from(back));
        let mut has_moved = false;
        let result = moves.try_for_each(|((source, old), (directory, new))| {
            if source.inode.state().has_names(|names| names.may_have(old)) {
                let _holder = directory.look()?;
                begin(directory, Some(new));
                has_moved = true;
                // Otherwise a stream of such renames could keep a loan that another node wants.
                let state = directory.inode.state();
                let is_wanted = state.is_contended() || state.has_names(NameCache::is_recalled);
                drop(state);
                if is_wanted {
                    source.inode.state().revoked_at = Some(Instant::now());
                }
            }
            Ok(())
        });
        let result = result.and_then(|()| rename());
        if has_moved && self.caller.is_visible() {
            daemon.unapplied.expect(self.caller, Subject::Name);
        } else if has_moved {
            // Nobody can tell when this thread moves the name, so the name has to run out first.
            for directory in [self, target] {
                daemon.recall_names(&directory.inode);
            }
        }
        for inode in begun {
            daemon.step_names(&inode, Input::Renamed);
        }
        result
    }
}
