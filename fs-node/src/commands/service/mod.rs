//! The node as a service: it joins a cluster, announces its address, and takes *orders*, which are
//! gRPC requests such as those of `dlm workload`.
//!
//! | file | job |
//! |---|---|
//! | `serve.rs` | startup and shutdown |
//! | `member.rs` | joins and leaves the cluster |
//! | `mounted.rs` | the node's mount, if it has one |
//! | `failed.rs` | a mount whose node has ended, and which may join again |
//! | `orders.rs` | handles orders |
//! | `requests.rs` | the local socket that explains slow calls |
//! | `runs.rs` | the current workload |
//! | `space.rs` | how full the volume is, for the node's status |
//! | `watch.rs` | detects threads that die or hang, and a disk that hangs |
//! | `http.rs`, `metrics.rs` | the HTTP port: metrics and health |

mod failed;
mod hindrances;
mod http;
mod member;
mod metrics;
mod mounted;
mod node_commands;
pub(crate) mod recorded;
pub(crate) mod requests;
mod runs;
mod serve;
mod space;
mod watch;

pub(crate) use member::ServiceConfig;
pub(crate) use mounted::MountConfig;
pub(crate) use serve::serve;
