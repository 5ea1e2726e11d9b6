//! The library that `fs-node exec` preloads. It makes a program a filesystem node, so that the program's own direct I/O
//! runs under a policy. It is for reproducers, and serves few calls.
//!
//! **The kernel fails every other use of a file.** The volume's directory does not exist, a descriptor is an `O_PATH`
//! one of a socket, and a forked child inherits no mapping. So a call that has no hook here cannot reach wrong data.
//!
//! Each module imports only those below it.
//!
//! | module | job |
//! |---|---|
//! | `hooks/` | the functions that replace libc's |
//! | `memory.rs` | mappings |
//! | `paths.rs` | calls on paths |
//! | `files.rs` | open files and their descriptors |
//! | `node.rs` | starts the node, and runs calls on it |
//! | `ending.rs` | stops the node before the process ends |
//! | `pins.rs` | keeps the kernel's direct reads away from mappings |
//! | `process.rs` | settings; tells the node's calls from the program's |
//! | `signals.rs` | defers the program's signal handlers |

mod ending;
mod files;
mod hooks;
mod memory;
mod node;
mod paths;
mod pins;
mod process;
mod signals;
