//! Nodes on machines as they really are: with an old kernel, few open files, a hypervisor that pauses them, and people
//! who run a command on the wrong volume.

mod guest;
mod mappings;
mod mounted;
mod process;
mod stage;
