//! Benchmark workloads for the project's pure state machines (no I/O, clock or threads): the lock table, sessions,
//! glocks (a node's cached cluster locks), direct I/O's lock ordering, gfs2 operations and the wire format.
//!
//! ```text
//! $ cargo run --release -p glockwork-machines    # instructions, beside those of the last baseline
//! ```

mod direct_io;
mod frames;
mod glocks;
mod locks;
mod sessions;
mod volumes;

/// One iteration of a workload. It leaves the state machine ready for the next.
pub type Iteration = Box<dyn FnMut()>;

#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub name: &'static str,
    /// Sets up the state machine, outside the measurement.
    pub begin: fn() -> Iteration,
}

/// All workloads. Their names are the keys in `instructions.json`. A "record" there is one direct I/O's set of locks.
pub const ALL: [Workload; 13] = [
    Workload {
        name: "lock table: lock and unlock",
        begin: locks::alone,
    },
    Workload {
        name: "lock table: convert PR to EX and back",
        begin: locks::converted,
    },
    Workload {
        name: "lock table: EX goes to the next of eight",
        begin: locks::handed_on,
    },
    Workload {
        name: "lock table: lock and unlock among 10,000",
        begin: locks::among_many,
    },
    Workload {
        name: "session and server: lock and unlock",
        begin: sessions::pair,
    },
    Workload {
        name: "glock: held while it is cached",
        begin: glocks::cached,
    },
    Workload {
        name: "glock: given up and had again",
        begin: glocks::given_up,
    },
    Workload {
        name: "direct I/O: a record over two files",
        begin: direct_io::two_files,
    },
    Workload {
        name: "direct I/O: a record that takes its locks anew",
        begin: direct_io::cycled,
    },
    Workload {
        name: "volume: a file is made, unlinked and freed",
        begin: volumes::file,
    },
    Workload {
        name: "volume: 64 KiB are written and cut off",
        begin: volumes::data,
    },
    Workload {
        name: "wire: 64 requests in a frame, written",
        begin: frames::written,
    },
    Workload {
        name: "wire: 64 requests in a frame, read",
        begin: frames::read,
    },
];
