//! Speaks the kernel's FUSE protocol. No other module uses the crate `fuser`.

mod answers;
mod dispatch;
pub(super) mod notify;
pub(super) mod readers;
mod requests;
pub(super) mod session;
pub(super) mod waiters;
