//! The bugs that tests can inject into the model of page cache coherence. A model check that passes means little unless
//! it would fail on a wrong implementation, so the checker must find each of these bugs. `mod.rs` and `node.rs` define
//! the terms.

/// A deliberate bug in the driver, which the checker must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InjectedBug {
    /// Ignores the state machine's timers.
    NoTimer,
    /// Never lends the glock.
    NoLoan,
    /// Reports an invalidation pass as done without running it.
    NoPass,
    /// Reports an invalidation as done while write-backs are still in the kernel's queue.
    NoBarrier,
    /// Reports no patches after a write, so that the state machine repairs no page.
    NoRepair,
    /// Does not apply the state machine's patches to a request's data.
    NoPatch,
    /// Reports the kernel's size as corrected without changing it.
    NoCorrection,
    /// Reports a handle as closed right after its open.
    EarlyClose,
    /// Hides from the state machine that a write appends.
    HiddenAppend,
    /// Reports a resize as a plain write, so the state machine does not know that it can block an invalidation.
    HiddenResize,
    /// Hides direct I/O from the state machine.
    HiddenBypass,
    /// Reports direct I/O as ended when it begins.
    ShortBypass,
    /// Keeps writing to the volume in a pause.
    WritesInPause,
    /// Reports a sweep as done without running it.
    NoSweep,
    /// Ends a pause although the session was declared dead.
    ResumesDead,
    /// Hides pauses from the state machine.
    HiddenPause,
    /// Hides from the state machine that a request was abandoned.
    HiddenKill,
    /// Lets a truncation wait through a pause, even if it blocks a sweep.
    KeptTruncation,
    /// Lets direct I/O and opens proceed as soon as a pause ends, before the write-backs from the pause are applied.
    EarlyResume,
}
