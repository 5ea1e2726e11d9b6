//! Fences nodes that run in containers. The *container fencer* (`dlm fence agent`) runs beside the container engine,
//! and ensures that a dead session's node cannot write. The servers' fence command calls it.
//!
//! [`Agent`] stops containers through the [`Engine`], so no other program needs access to the engine. [`AgentService`]
//! serves the fencer over gRPC, and [`ask`] is its client.

mod agent;
mod ask;
mod engine;
mod service;

pub use agent::{Action, Agent, AgentConfig, FenceError, Others};
pub use ask::{AskError, ask};
pub use engine::{Container, Engine, EngineError};
pub use glockwork_proto::fence::{FenceAnswer, FenceOrder, FenceOutcome};
pub use service::{AgentService, AgentServiceError};

/// The container label that holds the node's session name.
pub const NODE_LABEL: &str = "io.glockwork.node";
/// The container label that holds the cluster's name, for engines that run several clusters.
pub const CLUSTER_LABEL: &str = "io.glockwork.cluster";
