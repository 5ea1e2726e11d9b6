//! Manages the volumes that a host mounts.
//!
//! For each volume, the host has an instance of the systemd unit `glockwork-mount@`, a settings file that operators may
//! edit, and a file that identifies the volume's disk. Other hosts see that disk's identity in the member list.
//!
//! These local files can be out of date, for example if the volume was moved while the host was off, so they serve only
//! as hints. The lock servers keep the authoritative record of each volume, which decides what may be mounted.

mod adding;
mod binding;
mod disks;
mod fence;
mod mount_units;
mod preparing;
mod records;
mod removing;
mod rules;
mod settings;
mod unit;

pub use adding::{Wanted, add, replace};
pub use disks::{Label, Storage};
pub(crate) use fence::guard_of;
pub use mount_units::generate_mount_units;
pub use preparing::{NotReady, prepare, prepare_with_servers, record_mounted};
pub use records::{Generations, RecordError};
pub use removing::remove;
pub(crate) use removing::remove_here;
pub use rules::Candidate;
pub use settings::Fence;
pub(crate) use unit::{recorded, restart_waiting, unit_name};
