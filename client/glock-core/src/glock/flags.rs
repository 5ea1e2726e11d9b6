//! The options of a *holder*: one local task's request for a glock. The bit values are gfs2's.

use bitflags::bitflags;

bitflags! {
    /// Flags of a holder; the numbers are gfs2's `LM_FLAG_*` and `GL_*`.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub struct HolderFlags: u32 {
        /// Fail instead of waiting for others.
        const TRY = 0x1;
        /// Like `TRY`, but sends one blocking callback to the conflicting holders.
        const TRY_1CB = 0x2;
        /// Accept any state but UN: SH may be granted as DF, and DF as SH.
        const ANY = 0x8;
        /// Do not accept a stronger cached state.
        const EXACT = 0x80;
        /// Do not instantiate the object.
        const SKIP = 0x100;
        /// Demote to UN when released.
        const NOCACHE = 0x400;
        /// Succeed only if it can be granted right now from the cached state, without a message.
        const NOBLOCK = 0x800;
        /// Not in gfs2. The holder serves a page fault. Its release starts no demotion before the minimum hold time is
        /// over, so that the faulting thread can use its page.
        ///
        /// Such a holder is exempt from the rule that a task may queue only once on a glock, whichever of the two
        /// holders comes first. That is safe because a separate thread serves the fault and holds nothing meanwhile. It
        /// is needed because the faulting thread may resume early, woken by a signal or by another thread's fault on
        /// the same page.
        const FAULT = 0x1000_0000;
        /// Not in gfs2. A direct I/O needs a page of this file for its buffer. The glock gets the minimum hold time, as
        /// for a fault, but the holder is otherwise an ordinary one: its wait can be interrupted.
        const BUFFER = 0x2000_0000;
        /// Not in gfs2. No program needs this request, so it does not get an unresponsive session declared dead. Use it
        /// only for a trylock or with a timeout, because a later holder may have to wait behind the request.
        const OPTIONAL = 0x4000_0000;
    }
}

impl HolderFlags {
    /// Returns whether the minimum hold time applies to the glock because of this holder.
    pub(crate) const fn needs_page(self) -> bool {
        self.intersects(Self::FAULT.union(Self::BUFFER))
    }
}
