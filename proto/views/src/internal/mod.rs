//! What our own packages share beyond the released interface. It may change in any version.

pub mod whole;

pub use crate::ranges::SUFFIX as RANGES_SUFFIX;

pub mod processes {
    pub use crate::graph::processes::*;
}
