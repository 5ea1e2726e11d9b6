//! The ids that a client sends with a lock operation, so that the server's spans join the client's distributed trace.

/// A span of a trace, as W3C Trace Context identifies it. Only sampled spans are sent, so there are no flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace id; never 0.
    pub trace: u128,
    /// The span id; never 0.
    pub span: u64,
}

impl TraceContext {
    /// Creates a context.
    ///
    /// Returns `None` if either id is 0, which is not a valid id.
    #[must_use]
    pub const fn new(trace: u128, span: u64) -> Option<Self> {
        match (trace, span) {
            (0, _) | (_, 0) => None,
            (trace, span) => Some(Self { trace, span }),
        }
    }
}
