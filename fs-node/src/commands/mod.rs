//! The commands of `fs-node`. Each module imports only the modules below it in this table.
//!
//! | module | job |
//! |---|---|
//! | `add.rs` | `add`, `remove` and `prepare-mount` |
//! | `exec.rs` | `exec` |
//! | `growth.rs` | `grow` and `add-journals` |
//! | `mount.rs` | `mount` and `umount` |
//! | `mount_arguments.rs` | the command lines of mount(8) and umount(8), and `-o` |
//! | `freeze/` | `freeze` and `thaw` |
//! | `requests.rs` | `requests` |
//! | `vouch.rs` | `vouch` |
//! | `offline/` | `mkfs`, `inspect`, `replay`, `quotacheck` and `reservations` |
//! | `config.rs` | turns flags into settings |
//! | `cli.rs` | the command line |
//! | `examples.rs` | the examples in `--help` |
//! | `service/` | the running node behind `run` and `mount` |
//! | `host/` | this host's mounts and their daemons |
//! | `spans.rs` | exports tracing spans |

pub(crate) mod add;
pub(crate) mod cli;
pub(crate) mod config;
mod examples;
pub(crate) mod exec;
pub(crate) mod freeze;
pub(crate) mod growth;
pub(crate) mod host;
pub(crate) mod mount;
pub(crate) mod mount_arguments;
pub(crate) mod offline;
pub(crate) mod requests;
pub(crate) mod service;
pub(crate) mod spans;
pub(crate) mod vouch;
