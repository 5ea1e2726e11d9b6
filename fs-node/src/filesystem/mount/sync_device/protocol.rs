//! The messages between a mount's daemon and the helper process of its sync device (`mod.rs`), on a Unix socket.
//!
//! The daemon first sends a line with the helper's timeout in milliseconds. The helper replies with a line that has the
//! loop device's number, or an error message. Every later message is one byte. The helper ends at EOF.

/// The helper's request for a flush. The helper sends the next request only after the reply.
pub(super) const FLUSH: u8 = b'?';

/// The helper could not make the device's page dirty in time, so a `sync` may find nothing to write. The daemon must
/// flush each change before it acknowledges that change, until the helper sends [`PAGE_IS_DIRTY`]. There is no reply.
pub(super) const PAGE_IS_CLEAN: u8 = b'-';
pub(super) const PAGE_IS_DIRTY: u8 = b'+';

/// A message from the daemon.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(super) enum Message {
    /// The flush is still running, so the helper restarts its timeout.
    Working,
    /// All changes that were acknowledged before the request are durable.
    Flushed,
    /// Some changes are not durable.
    Failed,
    /// From now on, a write to the device fails if its flush fails.
    ReportErrors,
    /// From now on, every write to the device succeeds, as at the start.
    IgnoreErrors,
}

impl Message {
    pub(super) fn parse(byte: u8) -> Option<Self> {
        let all = [
            Self::Working,
            Self::Flushed,
            Self::Failed,
            Self::ReportErrors,
            Self::IgnoreErrors,
        ];
        all.into_iter().find(|&message| message as u8 == byte)
    }
}
