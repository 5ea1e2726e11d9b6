//! Ordinary programs on mounts of one volume, with real daemons and lock servers.

mod alone;
mod appending;
mod capabilities;
mod checker;
mod command;
mod contents;
mod damage;
mod devices;
mod durability;
mod files;
mod handles;
mod identity;
mod judge;
mod layers;
mod lease;
mod locks;
mod loss;
#[path = "../machine/mod.rs"]
#[allow(dead_code, reason = "a mount needs no userfaultfd")]
mod machine;
mod names;
mod orders;
mod page;
mod paths;
mod posix;
mod programs;
mod python;
mod readme;
mod shared;
mod site;
mod sizes;
mod stage;
mod unsynced;
