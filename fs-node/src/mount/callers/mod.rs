//! The threads that send FUSE requests: the threads of programs, as far as `/proc` shows them, and the daemon's own
//! threads.

pub(super) mod caller;
pub(super) mod device;
pub(super) mod mappings;
pub(super) mod system_call;
