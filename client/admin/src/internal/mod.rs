//! What our own packages share beyond the released interface. It may change in any version.

#[cfg(feature = "clap")]
pub mod help;
pub mod signals;
pub mod volumes;

pub use glockwork_proto::internal::details;
pub use glockwork_views::internal::*;
