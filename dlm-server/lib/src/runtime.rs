//! The runtime around the server's state machine: sockets, the disk, the clock, and one loop.
//!
//! ```text
//!   clients' streams and calls ─► rpc ─► Handle ──► loop ──► outboxes ─► clients' streams
//!   other servers' streams ─────► rpc ─────┘  ▲     │ └────► peers ────► connections to other servers
//!                                             └─────┴──────► disk (a thread)
//! ```
//!
//! | file | what |
//! |---|---|
//! | `server.rs` | startup and shutdown |
//! | `http.rs` | the ports for a browser and for Prometheus |
//! | `found.rs` | finding or founding the cluster |
//! | `in_memory.rs` | restarts without a data directory |
//! | `server_loop.rs` | the loop: wait, step the state machine, act |
//! | `handle.rs` | commands to the loop |
//! | `batching.rs` | the thread's scheduling policy under load |
//! | `sessions.rs` | the outboxes of clients' streams |
//! | `peers.rs`, `dial.rs`, `channel.rs` | the connections to other servers |
//! | `disk.rs` | the disk thread |
//! | `clock.rs`, `random.rs` | time and random numbers from the kernel |
//! | `standing.rs` | warnings if the server takes no part in its cluster |
//! | `crowding.rs` | a warning if the lease is too short for the number of sessions |
//! | `lease_ends.rs` | expiring a lease early, for tests |
//! | `counting.rs` | metrics |
//! | `following.rs`, `spans.rs` | metrics, logs and spans of locks, read from the history |

pub(crate) mod batching;
mod channel;
mod clock;
mod counting;
mod crowding;
mod dial;
mod disk;
mod following;
mod found;
mod handle;
mod http;
mod in_memory;
mod lease_ends;
mod peers;
pub(crate) mod random;
mod server;
mod server_loop;
mod sessions;
mod spans;
mod standing;
mod troubles;

pub use server::Server;

pub(crate) use crate::error::Stopping;
pub(crate) use channel::{Channels, SERVER_LINK_PROBES, introduce, reason};
pub(crate) use handle::Handle;
pub(crate) use peers::Others;
pub(crate) use sessions::{SessionOutbox, SessionQueue};
