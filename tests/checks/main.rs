//! The tests across packages that need nothing but Rust, and pass on a busy machine.

mod end_to_end;
mod fuzz;
mod node_death;
mod oracle;
mod reference;
mod released;
mod semantics;
mod tidy;
