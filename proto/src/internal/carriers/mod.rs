//! The *carriers*: places in released messages that hold facts for which those have no field. Older peers and programs
//! pass them on or ignore them, so their formats must stay. Only this module knows the formats.
//!
//! Add no carrier. A new fact goes into a message that is `#[non_exhaustive]`, if need be with a new method.

#[cfg(feature = "grpc")]
pub mod denial;
pub mod keys;
pub mod names;
pub mod notes;
pub mod pausable;
pub mod volumes;
