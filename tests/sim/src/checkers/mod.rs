//! The properties that every simulated cluster run must have, one per file, checked against its [`History`] of events.
//!
//! | file | property |
//! |---|---|
//! | `exclusion.rs` | no two incompatible locks are held together |
//! | `tokens.rs` | a grant's fencing token is larger than that of every earlier grant that it excludes |
//! | `values.rs` | a read returns the last stored value block, unless a failure or an invalidation explains its loss |
//! | `forgotten.rs` | no lock and no waiter is forgotten |
//! | `order.rs` | first come, first served |
//! | `replays.rs` | a dead session's journal is replayed before its locks go to others, never after |
//! | `faultless.rs` | the locks that sessions report to a new master are compatible |
//! | `holders.rs` | no two tasks hold a glock (a node's cached lock) in states that exclude each other |
//! | `pauses.rs` | a session that outlives its lease ends only if declared dead, or resumes with all its locks |
//! | `replicas.rs` | all servers have the same state after the same log entry |
//! | `progress.rs` | after all faults end, every request is answered within a bound |
//!
//! A checker sees only the history, and shares no code with the system under test. Each is tested on histories that it
//! must reject.

pub mod exclusion;
pub mod faultless;
pub mod forgotten;
pub mod history;
pub mod holders;
pub mod order;
pub mod pauses;
pub mod progress;
pub mod replays;
pub mod replicas;
#[cfg(test)]
mod tests;
pub mod tokens;
pub mod values;

pub use history::{
    ClientId, End, Entry, Fact, History, Lock, ProcessId, Resource, Stored, Ticket, Violation, Want,
};

/// Checks the safety properties that hold at any moment of any run, and reports the first violation. Progress is
/// checked separately, because it needs a bound.
pub fn check_safety(history: &History) -> Result<(), Violation> {
    exclusion::check(history)?;
    tokens::check(history)?;
    values::check(history)?;
    order::check(history)?;
    holders::check(history)?;
    replicas::check(history)
}
