//! The libraries behind the `dlm` command, under one name.
//!
//! The default feature `command` brings the program, `dlm-admin`, the workload generator and all their dependencies.
//! Without it, this package re-exports only [`dlm_locks`]. A program can also depend on `dlm-locks` or `dlm-admin`
//! directly: the types are the same.

#[cfg(feature = "command")]
pub use dlm_admin::{fault_injection as fault, *};
// dlm-admin has a module of this name, too.
#[doc(hidden)]
pub use dlm_locks::internal;
pub use dlm_locks::*;
#[cfg(feature = "command")]
pub use glockwork_workload as workload;
