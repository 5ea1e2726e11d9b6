//! Keeps the kernel's dentries for one directory coherent, in a FUSE mount whose volume is shared with other nodes.
//! This module is part of the released API, but no mount uses it: see [`crate::kernel_names`].
//!
//! The kernel uses a cached dentry without sending a request, so it would not notice another node's change. The node
//! therefore keeps the directory's glock (cluster lock) until each dentry has timed out, or the daemon has expired it.
//! Keeping the glock in this way is a *loan*, and a *recall* is a request to end the loan.
//!
//! This is a pure state machine. Its *driver*, which supplies the inputs and executes the outputs, is a FUSE daemon.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem::take;

use glock_core::Tick;

/// The maximum number of dentries in a directory. A recall takes one system call per dentry.
pub const NAMES_MAX: usize = 16_384;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A reply is about to let the kernel cache this name. The driver has asked [`NameCache::may_cache`], and holds the
    /// glock.
    Cached(Vec<u8>),
    /// A rename into or out of this directory begins. If it moves a dentry into this directory, the driver holds the
    /// glock.
    Renaming(Option<Vec<u8>>),
    /// The driver is about to reply to that rename. A later [`Output::Confirm`] waits for this reply too.
    Renamed,
    /// The glock is needed elsewhere, so the loan must end.
    Recalled,
    /// Completes an [`Output::Confirm`].
    Confirmed,
    /// Completes the [`Output::Expire`] with this number.
    Expired(u32),
    /// The kernel has evicted the directory, or the mount has stopped serving requests.
    Evicted,
    /// Time has passed. The driver sends this periodically during a loan.
    Tick,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Begin or end the loan, before the next step.
    Lend(bool),
    /// Wait until the kernel has applied all replies sent so far that contain a name, in any directory. A dentry's
    /// timeout starts only when the requesting thread applies the reply, which can be arbitrarily late.
    Confirm,
    /// Expire these names, on a thread that serves no request.
    Expire(u32, BTreeSet<Vec<u8>>),
}

/// The state of one directory's dentries in the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct NameCache {
    /// The longest time in microseconds for which the kernel keeps a name after applying the reply.
    lifetime: u64,
    can_expire: bool,
    is_lent: bool,
    is_recalled: bool,
    /// The names that have a dentry, except for those that are being expired.
    names: BTreeSet<Vec<u8>>,
    renames: u32,
    has_new_answers: bool,
    is_confirming: bool,
    /// When the names in all confirmed replies will have timed out.
    ends_at: Tick,
    /// Whether the loan waits for the `Output::Expire` with the number `round`. An earlier one may still be stuck.
    is_expiring: bool,
    round: u32,
}

impl NameCache {
    #[must_use]
    pub fn new(lifetime: u64, can_expire: bool) -> Self {
        Self {
            lifetime,
            can_expire,
            ..Self::default()
        }
    }

    /// Returns whether the kernel may have a dentry in this directory.
    #[must_use]
    pub const fn is_lent(&self) -> bool {
        self.is_lent
    }

    #[must_use]
    pub const fn is_recalled(&self) -> bool {
        self.is_recalled
    }

    /// Returns whether the kernel may have a dentry for this name.
    #[must_use]
    pub fn may_have(&self, name: &[u8]) -> bool {
        self.is_expiring || self.names.contains(name)
    }

    /// Returns whether a reply may let the kernel cache this name.
    #[must_use]
    pub fn may_cache(&self, name: &[u8]) -> bool {
        let has_room = self.names.len() < NAMES_MAX || self.names.contains(name);
        has_room && !self.is_recalled && self.renames == 0
    }

    pub fn step(&mut self, now: Tick, input: Input, out: &mut Vec<Output>) {
        let is_tick = input == Input::Tick;
        match input {
            Input::Cached(name) => self.add(name, out),
            Input::Renaming(name) => {
                self.renames += 1;
                name.into_iter().for_each(|name| self.add(name, out));
            }
            Input::Renamed => {
                self.renames -= 1;
                self.has_new_answers |= !self.names.is_empty();
            }
            Input::Recalled => self.is_recalled = self.is_lent,
            Input::Confirmed => {
                self.is_confirming = false;
                self.ends_at = now.plus(self.lifetime);
            }
            Input::Expired(round) => self.is_expiring &= round != self.round,
            Input::Evicted => return self.end_loan(out),
            Input::Tick => {}
        }
        if self.is_lent && (is_tick || self.is_recalled) {
            self.end_names(now, out);
        }
        debug_assert!(self.is_lent || !(self.is_recalled || self.is_expiring));
        debug_assert!(self.is_lent || self.names.is_empty());
    }

    /// Shifts the stored timestamp, so that a model checker can compare states from different times.
    pub fn rebase(&mut self, shift: impl Fn(Tick) -> Tick) {
        self.ends_at = shift(self.ends_at);
    }

    fn add(&mut self, name: Vec<u8>, out: &mut Vec<Output>) {
        self.names.insert(name);
        self.has_new_answers = true;
        if !self.is_lent {
            self.is_lent = true;
            out.push(Output::Lend(true));
        }
    }

    /// Takes the next step towards the loan's end: confirms new replies, then awaits the timeout or expires the names.
    fn end_names(&mut self, now: Tick, out: &mut Vec<Output>) {
        if self.is_confirming {
            return;
        }
        if take(&mut self.has_new_answers) {
            self.is_confirming = true;
            return out.push(Output::Confirm);
        }
        if self.ends_at <= now || self.names.is_empty() && !self.is_expiring {
            return self.end_loan(out);
        }
        if self.is_recalled && self.can_expire && self.renames == 0 && !self.is_expiring {
            (self.is_expiring, self.round) = (true, self.round.wrapping_add(1));
            out.push(Output::Expire(self.round, take(&mut self.names)));
        }
    }

    fn end_loan(&mut self, out: &mut Vec<Output>) {
        self.names.clear();
        (self.is_recalled, self.is_expiring, self.has_new_answers) = (false, false, false);
        if take(&mut self.is_lent) {
            out.push(Output::Lend(false));
        }
    }
}
