//! Tests `dlm agent`, the daemon that holds locks for a host's programs, with its users: C programs on our libdlm,
//! lvmlockd, Python and Go.

mod conformance;
mod guest;
mod holds;
mod loss;
mod lvm;
mod pause;
mod programs;
mod recordings;
mod stage;
mod strangers;
mod watchdog;
