//! `dlm agent`: a daemon that takes locks on behalf of all programs on its host.
//!
//! Programs that were written for Linux's DLM, such as lvmlockd, expect the kernel to maintain the host's cluster
//! membership, and to release a program's locks when the program exits. The agent takes over that role. It keeps one
//! session with the lock servers, and programs call the agent through libdlm, or through a `Hold` stream that holds one
//! lock. The agent journals its state, so programs keep their locks when the agent restarts.
//!
//! | file | topic |
//! |---|---|
//! | `agent_state/` | the state machine for lockspaces, handles and locks, with the rules of the kernel's DLM |
//! | `records.rs`, `journal.rs` | the state machine's data, and the file from which a restarted agent restores it |
//! | `serve.rs` | the event loop around the state machine |
//! | `session.rs` | the session: joining, resuming after a restart, pausing during an outage, and leaving |
//! | `sockets.rs` | the calls and event pipes of programs that use libdlm |
//! | `hold.rs` | the `Hold` stream |
//! | `hold_client.rs` | a stream's client, and how a new stream takes over the lock of a broken stream |
//! | `hold_grpc.rs` | the `Hold` stream over gRPC |
//! | `hold_lines.rs`, `hold_outbox.rs` | `Hold` streams and elections as lines of JSON: the requests, and the replies |
//! | `hold_sockets.rs` | the sockets of the `Hold` service, for the host and for containers |
//! | `hold_waiting.rs` | how a stream's request waits, and whether it fails as busy or as recovering |
//! | `waiters.rs` | finds out who is waiting for a stream's lock |
//! | `callers.rs` | which callers are trusted, and the limits for each user |
//! | `guard.rs`, `watchdog.rs` | stops this host from writing after it has lost its session |
//! | `tree.rs` | the files that lvmlockd reads |

mod agent_state;
mod callers;
mod guard;
mod hold;
mod hold_client;
mod hold_grpc;
mod hold_lines;
mod hold_outbox;
mod hold_sockets;
mod hold_waiting;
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
