//! The flags of lock requests and replies, with the same numbers as in Linux' lock manager, fs/dlm.

use bitflags::bitflags;

use crate::mode::Mode;

bitflags! {
    /// The options of an operation. The numbers are fs/dlm's `DLM_LKF_*`.
    ///
    /// A request or conversion may carry bits that have no name here; they do nothing, as in fs/dlm. An
    /// unlock may carry `CANCEL`, `VALBLK`, `IVVALBLK` and `FORCEUNLOCK` only.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub struct RequestFlags: u32 {
        /// Makes the operation a trylock: it fails with `TryFailed` instead of waiting.
        const NOQUEUE = 0x1;
        /// On an unlock: cancel the pending request or conversion instead.
        const CANCEL = 0x2;
        /// Marks a conversion in fs/dlm. Here a conversion is a separate operation, which ignores this flag.
        const CONVERT = 0x4;
        /// The resource's value is read or stored with the operation.
        const VALBLK = 0x8;
        /// The conversion may not overtake conversions that already wait (conversions upward only).
        const QUECVT = 0x10;
        /// A conversion or unlock from PW or EX invalidates the resource's value.
        const IVVALBLK = 0x20;
        /// A conversion that would deadlock with another one gives up its mode and waits from NL.
        const CONVDEADLK = 0x40;
        /// The lock outlives its owner, as an orphan.
        const PERSISTENT = 0x80;
        /// The lock waits even if that causes a deadlock, and is never chosen as a deadlock victim.
        const NODLCKWT = 0x100;
        /// Accepted, does nothing.
        const NODLCKBLK = 0x200;
        /// Grants a new NL lock regardless of the queues.
        const EXPEDITE = 0x400;
        /// With `NOQUEUE`: a failure sends a blocking callback to the conflicting holders.
        const NOQUEUEBAST = 0x800;
        /// The lock joins the front of its queue instead of the back.
        const HEADQUE = 0x1000;
        /// The lock may be granted out of queue order.
        const NOORDER = 0x2000;
        /// Adopts the session's orphan with this name and mode instead of creating a lock.
        const ORPHAN = 0x4000;
        /// Falls back to PR if the requested mode cannot be granted.
        const ALTPR = 0x8000;
        /// Falls back to CW if the requested mode cannot be granted.
        const ALTCW = 0x1_0000;
        /// The unlock applies even if the lock is still waiting.
        const FORCEUNLOCK = 0x2_0000;
        /// Accepted, does nothing.
        const TIMEOUT = 0x4_0000;
    }
}

impl RequestFlags {
    /// The flags that an unlock may carry.
    pub const OF_UNLOCK: Self = Self::CANCEL
        .union(Self::VALBLK)
        .union(Self::IVVALBLK)
        .union(Self::FORCEUNLOCK);

    /// With `NOQUEUE`: the server delays the trylock while it is blocked only by sessions that may be dead. fs/dlm has
    /// no such flag, and the server removes it before the operation reaches a lock table.
    pub const PATIENT: Self = Self::from_bits_retain(0x100_0000);

    /// Returns whether the flags are valid for a conversion, in any state of the lock (fs/dlm's `set_lock_args`).
    #[must_use]
    pub fn fit_conversion(self) -> bool {
        !self.intersects(Self::CANCEL | Self::EXPEDITE)
            && !self.contains(Self::CONVDEADLK | Self::NOQUEUE)
    }

    /// Returns whether the flags are valid for an unlock or cancel, in any state of the lock (fs/dlm's
    /// `set_unlock_args`).
    #[must_use]
    pub fn fit_unlock(self) -> bool {
        Self::OF_UNLOCK.contains(self) && !self.contains(Self::CANCEL | Self::FORCEUNLOCK)
    }

    /// Returns whether the flags are valid for a new lock (fs/dlm's `set_lock_args`).
    #[must_use]
    pub fn fit_request(self, mode: Mode) -> bool {
        let expedites = self.contains(Self::EXPEDITE);
        !self.intersects(Self::CANCEL | Self::QUECVT | Self::CONVDEADLK)
            && !(expedites && (self.contains(Self::NOQUEUE) || mode != Mode::Nl))
    }

    /// Returns whether the flags are valid for a conversion between these modes. Only a conversion that may
    /// have to wait can ask for a place in the queue (fs/dlm's `__quecvt_compat_matrix`).
    #[must_use]
    pub const fn fit_order(self, from: Mode, to: Mode) -> bool {
        !(self.contains(Self::QUECVT) && from.is_down_to(to))
    }
}

bitflags! {
    /// The flags of a reply. The numbers are fs/dlm's `DLM_SBF_*`.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub struct StatusFlags: u8 {
        /// The lock gave up its mode for NL while it waited (`CONVDEADLK`).
        const DEMOTED = 0x1;
        /// The resource's value is invalid: its last writer was lost, or invalidated it.
        const VALNOTVALID = 0x2;
        /// The lock was granted in the mode that `ALTPR` or `ALTCW` names.
        const ALTMODE = 0x4;
        /// The trylock failed while its resource was being recovered, so the lock may be free. fs/dlm has no such flag,
        /// because its trylocks wait for a recovery.
        const RECOVERING = 0x80;
    }
}
