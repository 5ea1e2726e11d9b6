//! Reads and sets a glock's value, and exchanges it with the lock manager.
//!
//! fs/dlm's table ([`Transfer`]) decides which conversions read or write the value. gfs2 stores it whenever it leaves
//! EX; here it is stored only if it was set. So an invalid value stays invalid until a holder sets a new one.

use dlm_core::value::Transfer;
use dlm_core::{Mode, RequestFlags};

use super::Glock;
use super::state::State;
use super::value::{CachedValue, GlockValue, VALUE_BYTES};

impl Glock {
    /// Returns the value, or [`GlockValue::NONE`] if the glock is in UN, is lost, or has a type without a value.
    #[must_use]
    pub fn value(&self) -> GlockValue {
        if self.state == State::Un || self.is_lost() || !self.name.kind.has_value() {
            return GlockValue::NONE;
        }
        let cached = self.value.cached.as_deref();
        cached.copied().unwrap_or(GlockValue::UNSET)
    }

    /// Sets the value, which goes to the lock manager with the message that gives up EX. Returns false and does nothing
    /// if the glock has no holder in EX, is lost, or has a type without a value.
    #[must_use]
    pub fn set_value(&mut self, bytes: [u8; VALUE_BYTES]) -> bool {
        let held = self.queue.granted().next();
        let held = held.is_some_and(|holder| holder.state == State::Ex);
        let may_set = held && !self.is_lost() && self.name.kind.has_value();
        if may_set {
            self.value.set(GlockValue { bytes, valid: true });
            self.value.unstored = true;
        }
        may_set
    }

    /// Returns the value to send with the message just emitted, if this node has set a value that the lock manager does
    /// not have yet. Only a conversion down from EX or an unlock can carry a value, and the message then has `VALBLK`.
    #[must_use]
    pub fn unstored_value(&self) -> Option<&[u8; VALUE_BYTES]> {
        let cached = self.value.cached.as_deref();
        cached
            .filter(|_| self.value.unstored)
            .map(|value| &value.bytes)
    }

    /// Returns `VALBLK` if a change to `to` reads the value, or stores a value that this node has set.
    pub(super) fn value_flags(&self, to: Mode) -> RequestFlags {
        let transfers = self.name.kind.has_value()
            && match Transfer::of(self.mode(), to) {
                Transfer::Read => true,
                Transfer::Write => self.value.unstored,
                Transfer::Nothing => false,
            };
        if transfers {
            RequestFlags::VALBLK
        } else {
            RequestFlags::empty()
        }
    }

    /// Updates the value for a reply that changes the state to `to`. `read` is the value that a grant has read. Call it
    /// before changing the state.
    pub(super) fn update_value(&mut self, to: State, granted: bool, read: Option<GlockValue>) {
        if to == State::Un {
            // The next node to hold the lock may change the value.
            self.value = CachedValue::default();
            return;
        }
        if !granted {
            return;
        }
        match Transfer::of(self.mode(), to.mode()) {
            Transfer::Read => match read {
                Some(read) => self.value.set(read),
                None => self.value.cached = None,
            },
            Transfer::Write => self.value.unstored = false,
            Transfer::Nothing => {}
        }
    }

    /// Returns the lock's mode, or `None` if the lock does not exist.
    fn mode(&self) -> Option<Mode> {
        self.linked.then(|| self.state.mode())
    }
}
