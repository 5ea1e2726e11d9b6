//! A host's volumes. Each has an instance of the systemd unit `glockwork-mount@`, a settings file that people edit, and
//! a note of its disk, which the member list shows to the other hosts. Those are hints. The lock servers keep the
//! *record* of each volume, which decides what is mounted.

mod adding;
mod binding;
mod disks;
mod fence;
mod preparing;
mod records;
mod removing;
mod rules;
mod settings;
mod unit;

pub use adding::{Wanted, add, replace};
pub use disks::{Label, Storage};
pub use fence::Fence;
pub(crate) use fence::guard_of;
pub use preparing::{NotReady, prepare, prepare_with_servers, record_mounted};
pub use records::{Generations, RecordError};
pub use removing::remove;
pub(crate) use removing::remove_here;
pub use rules::Candidate;
pub(crate) use unit::{recorded, restart_waiting, unit_name};
