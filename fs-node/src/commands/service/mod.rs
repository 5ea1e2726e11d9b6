//! The node as a service: it joins a cluster, announces its address, and takes orders over gRPC.
//!
//! | file | job |
//! |---|---|
//! | `serve.rs` | startup and shutdown |
//! | `mounted.rs` | the node's mount, if it has one |
//! | `orders.rs` | carries out orders |
//! | `runs.rs` | the current workload |
//! | `space.rs` | how full the volume is, for the node's status |
//! | `watch.rs` | detects threads that die or hang |
//! | `http.rs`, `metrics.rs` | the HTTP port: metrics and health |

mod http;
mod metrics;
mod mounted;
mod orders;
mod runs;
mod serve;
mod space;
mod watch;

pub(crate) use mounted::MountConfig;
pub(crate) use serve::{ServiceConfig, serve};
