//! Injects and heals network faults between members of a cluster, for tests. Servers refuse unless they were started
//! with `--allow-faults`.

use std::time::Duration;

use glockwork_common::duration::micros;
use glockwork_proto::fault_injection::{
    ActiveFault as Active, Healing, Injection, Missed as ProtoMissed,
};
use glockwork_proto::wire::fault_client::FaultClient;
use glockwork_proto::{convert, render, wire};
use serde::Serialize;
use tonic::transport::Channel;

pub use glockwork_proto::WireError;
pub use glockwork_proto::fault_injection::{FAULT_DELAY_US_MAX, Fault, Member};

use crate::inspect::{InspectError, answer, channel, unreadable};
use dlm_locks::Servers;

/// A fault that a server enforces in one direction of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ActiveFault {
    /// The sending member.
    pub from: String,
    /// The receiving member.
    pub to: String,
    /// `cut`, `drop`, `delay` or `stall`.
    pub fault: &'static str,
    /// The added latency in microseconds, if the fault is a delay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_us: Option<u64>,
    /// The remaining duration in microseconds. `None` means until it is healed.
    pub left_us: Option<u64>,
}

/// A server that did not accept a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Missed {
    /// The server's id.
    pub server: u64,
    /// The error message.
    pub why: String,
}

/// A fault to inject on a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultOptions {
    /// The sending member.
    pub from: Member,
    /// The receiving member. At least one of the two must be a server.
    pub to: Member,
    /// Whether the opposite direction stays unaffected.
    pub one_way: bool,
    /// The effect on the traffic.
    pub fault: Fault,
    /// The duration, measured by each server's clock. `None` means until it is healed.
    pub lasts: Option<Duration>,
}

/// Injects a fault at all servers, each of which enforces its own side. Returns the servers that missed it.
///
/// # Errors
/// [`InspectError`].
pub async fn inject(servers: &Servers, options: FaultOptions) -> Result<Vec<Missed>, InspectError> {
    send_injection(servers, options, false).await
}

/// Injects a fault at the contacted server only. Use it if the servers cannot reach each other.
///
/// # Errors
/// [`InspectError`].
pub async fn inject_here(server: &Servers, options: FaultOptions) -> Result<(), InspectError> {
    send_injection(server, options, true).await.map(drop)
}

async fn send_injection(
    servers: &Servers,
    options: FaultOptions,
    here_only: bool,
) -> Result<Vec<Missed>, InspectError> {
    let injection = Injection {
        from: options.from,
        to: options.to,
        one_way: options.one_way,
        fault: options.fault,
        for_us: options.lasts.map(micros),
        here_only,
    };
    let (endpoint, mut client) = connect(servers).await?;
    let asking = client.inject(render::inject_fault(&injection));
    Ok(missed(answer(&endpoint, asking).await?))
}

/// Heals the faults between two members, or all faults, at all servers. Returns the servers that missed it.
///
/// # Errors
/// [`InspectError`].
pub async fn heal(
    servers: &Servers,
    link: Option<(Member, Member)>,
) -> Result<Vec<Missed>, InspectError> {
    send_healing(servers, link, false).await
}

/// Heals the faults between two members, or all faults, at the contacted server only.
///
/// # Errors
/// [`InspectError`].
pub async fn heal_here(
    server: &Servers,
    link: Option<(Member, Member)>,
) -> Result<(), InspectError> {
    send_healing(server, link, true).await.map(drop)
}

async fn send_healing(
    servers: &Servers,
    link: Option<(Member, Member)>,
    here_only: bool,
) -> Result<Vec<Missed>, InspectError> {
    let healing = Healing { link, here_only };
    let (endpoint, mut client) = connect(servers).await?;
    let asking = client.heal(render::heal_faults(&healing));
    Ok(missed(answer(&endpoint, asking).await?))
}

/// Lists the server's active faults. A two-way fault appears once for each direction.
///
/// # Errors
/// [`InspectError`].
pub async fn list(servers: &Servers) -> Result<Vec<ActiveFault>, InspectError> {
    let (endpoint, mut client) = connect(servers).await?;
    let reply = answer(&endpoint, client.list(wire::ListFaultsRequest {})).await?;
    let active = convert::active_faults(reply).map_err(|why| unreadable(&endpoint, why))?;
    Ok(active.into_iter().map(ActiveFault::from).collect())
}

async fn connect(servers: &Servers) -> Result<(String, FaultClient<Channel>), InspectError> {
    let (endpoint, channel) = channel(servers).await?;
    Ok((endpoint, FaultClient::new(channel)))
}

fn missed(reply: wire::FaultReply) -> Vec<Missed> {
    let missed = convert::faults_missed(reply).into_iter();
    missed
        .map(|ProtoMissed { server, why }| Missed {
            server: server.0,
            why,
        })
        .collect()
}

impl From<Active> for ActiveFault {
    fn from(active: Active) -> Self {
        Self {
            from: active.from.to_string(),
            to: active.to.to_string(),
            fault: active.fault.kind().name(),
            delay_us: match active.fault {
                Fault::Delay { us } => Some(us),
                Fault::Cut | Fault::Drop | Fault::Stall => None,
            },
            left_us: active.left_us,
        }
    }
}
