//! The lock table's results for one input: events to send to sessions, and a trace of each change to a lock.

use alloc::vec::Vec;

use crate::deadlock::LockView;
use crate::ids::{LockspaceId, OpId, ResourceName, SessionId, Tick, Token};
use crate::link::Event;
use crate::mode::Mode;
use crate::status::Status;

/// Buffers that the table appends to and its caller drains.
#[derive(Clone, Debug, Default)]
pub struct Outputs {
    /// Each session must get its events in this order:
    ///
    /// 1. The reply to the operation, or [`Event::Queued`]. If a cancel or unlock ends another operation, the reply to
    ///    the ended operation comes first. If a conversion gave up its mode (`CONVDEADLK`), its reply follows the
    ///    grants of the conversions that it thereby unblocked.
    /// 2. The resulting grants: conversions, then new locks, each in queue order.
    /// 3. Blocking callbacks, to the most recently granted lock first.
    ///
    /// A bulk operation repeats this for each lock, and [`Event::Purged`] comes last.
    pub events: Vec<(SessionId, Event)>,
    /// `None` turns tracing off.
    pub traces: Option<Vec<Trace>>,
}

/// A record that the table writes at the moment of a change, like a tracepoint of gfs2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trace {
    /// Names the resource of the following records, so that they need no copy of the name.
    Resource(LockspaceId, ResourceName),
    /// The view shows the lock after the change for `Granted` and `Queued`, and before the change otherwise.
    Lock(LockView, Change),
}

/// A mode and the time of its grant.
pub type HeldSince = (Mode, Tick);

/// A change to a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Also covers the adoption of an orphan.
    Granted {
        op: OpId,
        token: Token,
        /// The previous mode, if this is a conversion that did not wait. Otherwise its [`Change::Queued`] has it.
        from: Option<HeldSince>,
        /// The lock was demoted to NL before it was granted (`CONVDEADLK`).
        demoted: bool,
    },
    Queued {
        op: OpId,
        from: Option<HeldSince>,
    },
    /// The operation was refused, denied or cancelled. The view has the mode that it wanted.
    Failed {
        op: OpId,
        status: Status,
    },
    Unlocked {
        op: OpId,
    },
    Blocking {
        wanted: Mode,
    },
    /// A bulk removal (*sweep*) removed the lock, because its session or task ended, its session left the lockspace, or
    /// it was purged as an orphan. No event reports this.
    Swept {
        /// How many locks the same sweep removed before this one.
        number: usize,
    },
}

impl Outputs {
    /// Appends a record. It is only built if tracing is on.
    #[inline]
    pub(crate) fn trace(&mut self, record: impl FnOnce() -> Trace) {
        if let Some(traces) = &mut self.traces {
            traces.push(record());
        }
    }
}
