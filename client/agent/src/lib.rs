//! `dlm agent`: a daemon that keeps one session with the lock servers, through which all programs of its host take
//! locks.
//!
//! | file | topic |
//! |---|---|
//! | `agent_state/` | the *agent state*, a pure state machine: lockspaces, handles and locks, with the rules of the kernel's device |
//! | `records.rs`, `journal.rs` | the agent state's state, and the file from which a restarted agent continues |
//! | `serve.rs` | the event loop around the agent state |
//! | `session.rs` | the session: joining, continuing after a restart, pausing in an outage, leaving |
//! | `sockets.rs` | calls and pipes of libdlm's programs |
//! | `hold.rs` | the `Hold` stream for one lock, and its gRPC service |
//! | `hold_lines.rs` | the same stream as lines of JSON |
//! | `hold_sockets.rs` | the stream's sockets, for the machine and for containers |
//! | `waiters.rs` | queries for the waiters of a stream's lock |
//! | `callers.rs` | trusted callers, and the limits of each user |
//! | `guard.rs`, `watchdog.rs` | stopping this machine from writing after a lost session |
//! | `tree.rs` | the files that lvmlockd reads |

mod agent_state;
mod callers;
mod guard;
mod hold;
mod hold_lines;
mod hold_sockets;
mod journal;
mod options;
mod records;
mod serve;
mod session;
mod sockets;
mod tree;
mod waiters;
mod watchdog;

pub use options::{AgentError, Options, Policy};
pub use serve::serve;
