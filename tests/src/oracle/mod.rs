//! The oracle: recordings of the kernel's lock manager, replayed against ours.
//!
//! | file | what |
//! |---|---|
//! | `language.rs` | the operations of a recording |
//! | `recording.rs` | a recording: scenarios of steps, each with what the kernel answered |
//! | `device.rs` | the layer between a program and the lock manager: lock ids, tags, buffers, closed clients |
//! | `table.rs` | the lock table of `dlm-core` behind that layer |
//! | `grpc.rs` | a lock server behind that layer, reached through the client library |
//! | `compare.rs` | the replay, and where the answers differ |
//! | `random.rs` | random scenarios in the same language |
//!
//! A [`Kernel`] answers operations. To add a backend, implement [`device::Locks`] and wrap it in [`device::Device`].

pub mod compare;
pub mod device;
pub mod grpc;
pub mod language;
pub mod random;
pub mod recording;
pub mod table;

use std::path::PathBuf;

use glockwork_testing::repository;

pub use compare::{ComparedReply, Disagreement, Outcome, replay};
pub use grpc::Server;
pub use language::Operation;
pub use recording::{ReadError, Scenario, read};
pub use table::Table;

/// Lists the kernel's recordings, except those of a node's death, which need several lock managers.
#[must_use]
pub fn recordings() -> Vec<PathBuf> {
    let data = repository("tests/data/kernel-dlm");
    let files = data.read_dir().expect("the recordings");
    let files = files.map(|file| file.expect("a file").path());
    let is_recording = |path: &PathBuf| {
        let name = path.file_name().expect("a name").to_string_lossy();
        name.ends_with(".jsonl") && !name.starts_with("node_death")
    };
    let mut recordings: Vec<PathBuf> = files.filter(is_recording).collect();
    recordings.sort();
    recordings
}

/// A call's return value: `lkid` (accepted, with a new lock id), `0`, or an errno such as `-EINVAL`.
pub type Ret = &'static str;

/// A callback caused by a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub client: u64,
    /// The name that the client last gave the lock.
    pub tag: String,
    pub what: What,
}

/// The two kinds of events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// An operation was completed.
    Completion {
        /// `0`, an errno, `-DLM_EUNLOCK` or `-DLM_ECANCEL`.
        status: String,
        /// Names of status flags, in the order of their bits.
        flags: Vec<String>,
        /// The caller's buffer without its trailing zeros, if it was copied back.
        value: Option<String>,
    },
    /// The lock blocks a request for this mode.
    Blocking {
        /// The mode's name.
        mode: String,
    },
}

/// A lock manager in the recordings' terms: clients, tags, return values, callbacks.
pub trait Kernel {
    /// Runs one operation, and returns its return value and callbacks.
    fn step(&mut self, operation: &Operation) -> (Ret, Vec<Event>);
}
