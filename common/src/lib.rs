//! What every Glockwork program needs, with our conventions on top of other people's libraries. Nothing here knows about
//! locks or filesystems. The interface is unstable.

pub mod duration;
pub mod mount_table;
pub mod signals;
pub mod size;
pub mod systemd;
pub mod table;
pub mod terminal;
pub mod whole;
