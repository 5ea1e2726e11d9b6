//! Programs on machines with agents: C programs on our libdlm, lvmlockd, Python and Go.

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
