//! Code that Glockwork's own packages share. It is not part of the released interface, and may change in any version.

#[cfg(feature = "clap")]
pub mod help;
pub mod identity;
pub mod sessions;
pub mod volumes;

pub use glockwork_proto::internal::details;
pub use glockwork_views::internal::*;
