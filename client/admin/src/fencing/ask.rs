//! The gRPC client of a container fencer: the service (`dlm fence agent`) that kills a dead session's containers.

use std::time::Duration;

use dlm_locks::error::{ConnectError, advice, innermost, rpc_failure};
use dlm_locks::{Servers, internal};
use glockwork_proto::fence::{FenceAnswer, FenceOrder};
use glockwork_proto::wire::fence_client::FenceClient;
use glockwork_proto::{WireError, convert, render};
use tokio::time::timeout;

/// Why a fence was not confirmed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AskError {
    /// The fencer's address is invalid.
    #[error(transparent)]
    Address(#[from] ConnectError),
    /// No fencer accepted a connection.
    #[error(
        "cannot reach a container fencer at {agents}: {why}{}",
        advice(why, "; start one with dlm fence agent")
    )]
    Unreachable {
        /// The addresses that were tried.
        agents: String,
        /// The transport's error message.
        why: String,
    },
    /// The request timed out.
    #[error("the container fencer at {agents} did not respond within {} s", within.as_secs_f64())]
    Late {
        /// The addresses that were tried.
        agents: String,
        /// The time limit.
        within: Duration,
    },
    /// The fencer refused the request or failed to carry it out.
    #[error("the container fencer says: {why}")]
    Refused {
        /// The fencer's error message.
        why: String,
    },
    /// The reply is malformed.
    #[error("cannot decode the container fencer's response: {why}; is it a newer version?")]
    Answer {
        /// The decoding error.
        why: WireError,
    },
}

/// Sends a fence request to the first reachable fencer, and returns once the session certainly cannot write.
///
/// # Errors
/// [`AskError`] if the session may still write.
pub async fn ask(
    agents: &Servers,
    order: &FenceOrder,
    within: Duration,
) -> Result<FenceAnswer, AskError> {
    let asking = timeout(within, try_ask(agents, order));
    let late = |_| AskError::Late {
        agents: agents.to_string(),
        within,
    };
    asking.await.map_err(late)?
}

async fn try_ask(agents: &Servers, order: &FenceOrder) -> Result<FenceAnswer, AskError> {
    let mut why = String::new();
    for agent in agents.endpoints() {
        let transport = internal::transport(agent, agents.tls())?;
        let channel = match transport.establish().await {
            Ok(channel) => channel,
            Err(error) => {
                why = innermost(&error);
                continue;
            }
        };
        let mut client = FenceClient::new(channel);
        let asked = client.fence(render::fence_order(order)).await;
        let reply = asked.map_err(|status| AskError::Refused {
            why: rpc_failure(&status),
        })?;
        let answer = convert::fence_answer(reply.into_inner());
        return answer.map_err(|why| AskError::Answer { why });
    }
    let agents = agents.to_string();
    Err(AskError::Unreachable { agents, why })
}
