//! The cluster lock in the models that check the kernel's cached names and file sizes under two FUSE mounts. It
//! consists of a real glock (a node's cached side of the lock, in a `Site`) on each node, and the real lock table
//! (`Master`). Before a glock is given up, it invalidates its cache; here that lasts until the model calls
//! [`Lock::end_invalidation`].

use glock_core::{GlockName, HolderFlags, HolderId, Input, State};

use super::daemon::Call;
use crate::master::{Master, Masters};
use crate::shared::Shared;
use crate::site::{HolderResult, Site};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Lock {
    sites: [Shared<Site>; 2],
    master: Master,
    /// A bit for each thread whose holder is granted.
    granted: u16,
    /// Whether messages take time to reach a glock.
    pub(super) delays_messages: bool,
}

impl Lock {
    pub(super) fn new(number: u64) -> Self {
        Self {
            sites: [(); 2].map(|()| Shared::new(Site::new(GlockName::inode(number), false))),
            master: Master::NEW,
            granted: 0,
            delays_messages: false,
        }
    }

    pub(super) const fn is_held_by(&self, thread: usize) -> bool {
        self.granted >> thread & 1 == 1
    }

    pub(super) fn has_message(&self, node: usize) -> bool {
        !self.sites[node].from_master.is_empty()
    }

    pub(super) fn is_invalidating(&self, node: usize) -> bool {
        self.sites[node].invalidating().is_some()
    }

    pub(super) fn hold(&mut self, masters: &Masters, node: usize, thread: usize, state: State) {
        let (holder, flags) = (HolderId(thread as u64), HolderFlags::empty());
        self.call(masters, node, Call::Hold(holder, state, flags));
    }

    pub(super) fn release(&mut self, masters: &Masters, node: usize, thread: usize) {
        self.granted &= !(1 << thread);
        self.call(masters, node, Call::Release(HolderId(thread as u64)));
    }

    /// Keeps the glock in `state` for the kernel's cache, beyond the caller's holder. `State::Un` ends that.
    pub(super) fn lend(&mut self, masters: &Masters, node: usize, state: State) {
        self.call(masters, node, Call::Lend(state));
    }

    /// Starts a hold time, during which the node keeps the glock. The caller must have a holder.
    pub(super) fn linger(&mut self, masters: &Masters, node: usize) {
        self.step(masters, node, Site::linger);
    }

    pub(super) fn waits_for_time(&self, node: usize) -> bool {
        self.sites[node].waits_for_time()
    }

    pub(super) fn fire_timer(&mut self, masters: &Masters, node: usize) {
        self.step(masters, node, Site::timer);
    }

    /// Delivers the lock table's next message to the node.
    pub(super) fn deliver(&mut self, masters: &Masters, node: usize) {
        self.step(masters, node, Site::deliver);
    }

    pub(super) fn end_invalidation(&mut self, masters: &Masters, node: usize) {
        self.step(masters, node, |site, answers| {
            site.step(Input::HookDone, answers);
        });
    }

    fn call(&mut self, masters: &Masters, node: usize, call: Call) {
        self.step(masters, node, |site, answers| {
            let input = call.begin(&mut site.glock);
            site.step(input, answers);
        });
    }

    /// Steps a node's glock, records its grants, and passes its messages to the lock table.
    fn step(
        &mut self,
        masters: &Masters,
        node: usize,
        step: impl FnOnce(&mut Site, &mut Vec<HolderResult>),
    ) {
        let (site, mut answers) = (self.sites[node].edit(), Vec::new());
        step(site, &mut answers);
        while site.syncing().is_some() {
            site.step(Input::HookDone, &mut answers);
        }
        assert_eq!(site.violation, None);
        for (holder, result) in answers {
            assert_eq!(result, Ok(()));
            self.granted |= 1 << holder.0;
        }
        site.glock.take_recall();
        for message in std::mem::take(&mut site.to_master) {
            let (master, outputs) = masters.step(self.master, node, message);
            self.master = master;
            for (to, output) in outputs {
                self.sites[to].edit().from_master.push_back(output);
            }
        }
        self.sites.iter_mut().for_each(Shared::seal);
        if !self.delays_messages
            && let Some(to) = (0..2).find(|&to| self.has_message(to))
        {
            self.deliver(masters, to);
        }
    }
}
