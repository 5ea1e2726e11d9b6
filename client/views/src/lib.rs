//! Views of a cluster as plain data, text and pictures. `dlm`, the node's demo and the server's web page all use this
//! crate to decode and render the servers' replies, so that they agree.
//!
//! | module | contents |
//! |---|---|
//! | [`graph`] | the lock graph: text, JSON, DOT, SVG |
//! | [`events`] | lock events, as a line or a JSON object |
//! | [`duration`] | the parser for `500ms`, `5s` and `2m` |
//! | [`names`] | the possible meanings of a resource name that a user typed |
//! | [`pattern`] | name patterns with `*` and `?` |
//! | [`protection`] | what keeps a dead session from writing, for each lockspace |
//! | [`ClusterStatus`] | servers, sessions, slots, and anything that blocks progress |
//! | [`Coverage`] | the slots and servers that a view lacks |

pub mod events;
pub mod graph;
pub mod internal;
pub mod mounts;
pub mod names;
pub mod pattern;
pub mod protection;

mod blocked;
mod cluster;
mod coverage;
mod plural;
mod ranges;

pub use blocked::{Blocked, Named};
pub use cluster::{ClusterServer, ClusterSession, ClusterStatus, Report, Slots};
pub use coverage::{Coverage, SLOTS, Unreachable};
