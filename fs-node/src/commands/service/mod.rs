//! Runs a node as a long-lived process, for `fs-node run` and `fs-node mount`. The node joins a cluster, announces its
//! address, and accepts node commands, which are gRPC requests such as those of `dlm workload`.
//!
//! | file | job |
//! |---|---|
//! | `serve.rs` | startup and shutdown |
//! | `member.rs` | joins and leaves the cluster |
//! | `mounted.rs` | the node's mount, if it has one |
//! | `recorded.rs` | checks that the mount uses the disk that the cluster has recorded |
//! | `hindrances.rs` | reports the problems that block the mount's programs |
//! | `failed.rs` | a mount whose node has failed, and which may rejoin the cluster |
//! | `requests.rs` | the local socket that explains slow calls |
//! | `watch.rs` | detects threads that hang, and a mount that pauses |
//! | `http.rs`, `metrics.rs` | the HTTP port: metrics and health |

mod failed;
mod hindrances;
mod http;
mod member;
mod metrics;
mod mounted;
pub(crate) mod recorded;
pub(crate) mod requests;
mod serve;
mod watch;

pub(crate) use member::ServiceConfig;
pub(crate) use mounted::MountConfig;
pub(crate) use serve::serve;
