//! The protocol of the local socket of `dlm agent` (the daemon that holds the locks of a host's programs), and a
//! blocking client. The socket replaces the device files of the kernel's dlm.
//!
//! - **A call is one connection** (`SOCK_SEQPACKET`) with one [`Call`] and one [`Reply`], or two replies if the call
//!   waits for a lock. Calls share no state, so they work from any thread and after `fork`.
//! - **An open lockspace is a named pipe** that the agent passes to the program. [`Event`]s arrive on it. The locks
//!   belong to this open file: the agent releases them when its last copy is closed.
//! - **Calls and pipes survive a restart of the agent.** A new agent reopens the pipes, and the client repeats a broken
//!   call with the same id.
//!
//! The messages are protocol buffers, so a running program and a newer agent understand each other.

mod client;
mod message;

pub use client::{Answer, Handle, call, call_once, directory, next_event};
pub use message::{Addresses, Call, Description, Event, Kind, Reply};

/// The directory of the agent's sockets.
pub const DIRECTORY_DEFAULT: &str = "/run/glockwork";
/// The environment variable that names another directory.
pub const DIRECTORY_VARIABLE: &str = "GLOCKWORK_AGENT";
/// The name of this socket in the directory.
pub const SOCKET: &str = "dlm";

/// The maximum size of a call or reply.
pub const MESSAGE_BYTES_MAX: usize = 512;
/// The size of every event in a pipe. It is below `PIPE_BUF`, so concurrent readers get whole events.
pub const EVENT_BYTES: usize = 128;
/// The length of a value block, as in libdlm.
pub const VALUE_BYTES: usize = 32;

/// The status of a cancelled operation.
pub const ECANCEL: i32 = 0x10001;
/// The status of an unlock.
pub const EUNLOCK: i32 = 0x10002;
/// The status of an operation in progress.
pub const EINPROG: i32 = 0x10003;

/// A flag of [`Kind::Create`]: fail if the host has joined the lockspace already.
pub const NEW_EXCLUSIVE: u32 = 0x8;
/// A flag of [`Kind::Release`]: drop the remaining locks instead of failing.
pub const FORCE: u32 = 0x1;
/// A flag of [`Kind::Release`]: undo all `Create` calls for the lockspace at once.
pub const ALL: u32 = 0x2;
