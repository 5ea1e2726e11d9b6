//! A simulated cluster without locks, which tests the replicated Raft log and the simulator itself. Replicas apply the
//! log to the cluster state, and clients join, open lockspaces and leave.
//!
//! | file | what |
//! |---|---|
//! | `message.rs` | messages, disk writes and addresses |
//! | `server.rs` | a server: [`Replica`](dlm_server::replica::Replica), state, disk |
//! | `client.rs` | a client that asks one server after another |
//! | `run.rs` | a whole run of one seed, and its checks |

mod client;
mod message;
mod run;
mod server;

pub use client::Client;
pub use message::{Batch, Bytes, Message, process_of, server_of};
pub use run::{AnyProcess, Outcome, Setup, run};
pub use server::{LogDisk, Server};
