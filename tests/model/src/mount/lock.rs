//! The cluster lock in the models that check the kernel's cached names and file sizes under two FUSE mounts. It
//! consists of a real glock (a node's cached side of the lock, in a `Site`) on each node, and the real lock table
//! (`Master`). Before a glock is given up, it invalidates its cache; here that lasts until the model calls
//! [`Lock::end_invalidation`].

use glock_core::{Glock, GlockName, HolderFlags, HolderId, Input, Release, State};

use super::memo::Memo;
use crate::master::{Master, Masters};
use crate::shared::Shared;
use crate::site::{HolderResult, Site};

/// A call that the mount needs to make on its glock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    Hold(HolderId, State, HolderFlags),
    Release(HolderId),
    Lend(State),
}

impl Call {
    /// Begins the call, and returns the input with which to step the glock.
    pub fn begin(self, glock: &mut Glock) -> Input {
        match self {
            Self::Hold(holder, state, flags) => Input::Enqueue {
                holder,
                state,
                flags,
                owner: dlm_core::Owner(0),
            },
            Self::Release(holder) => Input::Dequeue {
                holder,
                release: Release::Normal,
            },
            Self::Lend(state) => {
                glock.lend(state);
                Input::Timer
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Lock {
    sites: [Shared<Site>; 2],
    master: Master,
    /// A bit for each thread whose holder is granted.
    granted: u16,
    /// Whether each glock has asked for the end of its loan.
    pub(super) recalls: [bool; 2],
    /// Whether messages take time to reach a glock.
    pub(super) delays_messages: bool,
}

thread_local!(static CALLS: Memo<Lock> = Memo::new());

impl Lock {
    pub(super) fn new(number: u64) -> Self {
        // The results of an earlier search refer to the tables of its own `Masters`.
        CALLS.with(Memo::clear);
        Self {
            sites: [(); 2].map(|()| Shared::new(Site::new(GlockName::inode(number), false))),
            master: Master::NEW,
            granted: 0,
            recalls: [false; 2],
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
        self.call(masters, node, Call::Release(HolderId(thread as u64)));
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

    pub(super) fn call(&mut self, masters: &Masters, node: usize, call: Call) {
        let compute = || {
            let mut next = self.clone();
            next.make_call(masters, node, call);
            next
        };
        *self = CALLS.with(|calls| calls.get(&(&*self, node, call), compute));
    }

    fn make_call(&mut self, masters: &Masters, node: usize, call: Call) {
        if let Call::Release(holder) = call {
            self.granted &= !(1 << holder.0);
        }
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
        self.recalls[node] |= site.glock.take_recall();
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
