//! A host's volumes. Each has an instance of the systemd unit `glockwork-mount@`, a settings file that people edit, and
//! a *record* of its UUID, fence and disk. The host's entry in the roster shows its records to all other hosts.

mod adding;
mod disks;
mod fence;
mod preparing;
mod removing;
mod settings;
mod unit;

pub use adding::{Wanted, add};
pub use disks::{Label, Storage};
pub use fence::Fence;
pub(crate) use fence::guard_of;
pub use preparing::{NotReady, prepare, record_mounted};
pub use removing::remove;
pub(crate) use removing::remove_here;
pub(crate) use unit::{recorded, restart_waiting, unit_name};
