//! The threads behind FUSE requests: those of programs, as far as `/proc` shows them, and the daemon's own.

pub(super) mod caller;
pub(super) mod own_calls;
pub(super) mod system_call;
