//! The test binary for checks that span several packages. They need only Rust, and do not depend on timing.

mod end_to_end;
mod fuzz;
mod node_death;
mod oracle;
mod reference;
mod released;
mod semantics;
mod tidy;
