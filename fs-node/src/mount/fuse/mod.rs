//! The kernel's FUSE protocol. No other module knows the crate `fuser`.

mod answers;
pub(super) mod notify;
mod requests;
pub(super) mod session;
