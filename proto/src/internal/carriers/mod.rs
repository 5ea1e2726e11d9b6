//! Encodes extra information in messages that were released without a field for it.
//!
//! Adding a field to a released message would break programs that construct its Rust type. So some information is
//! stored elsewhere, for example in gRPC metadata or as a suffix of a name. Such a place is called a *carrier*. Older
//! servers and programs forward carriers or ignore them, so their formats must not change. Only this module knows the
//! formats.
//!
//! Do not add more carriers. Put new information into a message that is `#[non_exhaustive]`, and add an RPC if
//! necessary.

#[cfg(feature = "grpc")]
pub mod denial;
pub mod keys;
pub mod names;
pub mod notes;
pub mod pausable;
pub mod volumes;
