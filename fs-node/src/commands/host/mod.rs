//! Manages this host's mounts and their FUSE daemon processes. `service/mounted.rs` runs a mount inside its daemon.
//!
//! | file | job |
//! |---|---|
//! | `background.rs` | detaches from the caller once the mount is usable |
//! | `directory.rs` | finds the mount on a directory, and unmounts it |
//! | `daemons.rs` | finds this host's daemons, waits for them, and clears the mounts of dead ones |
//! | `questions.rs` | tells the resource agent about a mount's daemon and users |
//! | `sentinel.rs` | empties the kernel's caches for a killed or stopped daemon |
//! | `sync_process.rs` | starts the process that makes `sync` wait for a mount |
//! | `hazards.rs` | guards the daemon against this host's settings, or warns of them |
//! | `kernel.rs` | system calls |

pub(crate) mod background;
pub(crate) mod daemons;
pub(crate) mod directory;
pub(crate) mod hazards;
mod kernel;
pub(crate) mod questions;
pub(crate) mod sentinel;
pub(crate) mod sync_process;
