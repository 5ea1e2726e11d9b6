//! `dlm agent`: one session for a machine, through which its programs take locks.
//!
//! | file | topic |
//! |---|---|
//! | `desk/` | the pure machine: lockspaces, handles and locks, with the rules of the kernel's device |
//! | `records.rs`, `journal.rs` | the machine's state, and the file from which the next agent continues |
//! | `serve.rs` | the loop around the machine |
//! | `session.rs` | joining, continuing, pausing and leaving |
//! | `sockets.rs` | calls and pipes of libdlm's programs |
//! | `hold.rs` | the stream for one lock, and its gRPC service |
//! | `hold_lines.rs` | the same stream as lines of JSON |
//! | `hold_sockets.rs` | its sockets, for the machine and for containers |
//! | `waiters.rs` | who waits for a stream's lock |
//! | `callers.rs` | who is trusted, and the limits of each user |
//! | `guard.rs`, `watchdog.rs` | what stops this machine's writing after a lost session |
//! | `tree.rs` | the files that lvmlockd reads |

mod callers;
mod desk;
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
