//! `dlm fence confirm`, by which an operator declares that a host can no longer write. A restarted node can declare the
//! same about its own former session, which is called *attestation*. The command then has nothing left to confirm.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use clap::Args;
use dlm_admin::attestation;
use dlm_admin::inspect::{self, ClusterSession};
use dlm_admin::rights::{self, Right};
use dlm_locks::{Servers, SessionId};
use glockwork_hosts::health::sessions_under_other_names;
use tokio::time::sleep;

use super::host::{label, sessions_of};
use crate::cluster::this_host;
use crate::error::CommandError;
use crate::output;

/// The interval at which the leases are polled. It is shorter than the time between two keepalives.
const PAUSE: Duration = Duration::from_millis(150);
/// How long to wait for a lease to be renewed or to expire. The leases that `fs-node add` sets are shorter than this.
const WATCH_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(super) struct ConfirmArguments {
    /// A hostname, to confirm all dead and unresponsive sessions of that host, or the number of one session, as shown
    /// by `dlm sessions`.
    #[arg(value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    node: String,
}

pub(super) async fn run(
    servers: &Servers,
    arguments: &ConfirmArguments,
) -> Result<(), CommandError> {
    rights::require(servers, Right::Admin, "").await?;
    let all = inspect::cluster(servers).await?.sessions;
    let renamed = sessions_under_other_names(&this_host(), servers, &arguments.node, &all);
    let found = match sessions_of(&arguments.node, &all) {
        Err(CommandError::NoSession { .. }) if !renamed.is_empty() => renamed,
        found => [found?, renamed].concat(),
    };
    if found.iter().any(|one| is_lost(one)) {
        return confirm_lost(servers, found.into_iter().cloned().collect()).await;
    }
    for one in &found {
        let is_by_name = arguments.node.parse() != Ok(one.session);
        if is_by_name && attestation::has_attested(servers, SessionId(one.session)).await {
            let said = format!(
                "{} is running again, and has attested that its former session stopped writing; nothing is left to confirm.\n",
                one.name
            );
            return output::write(None, &said);
        }
    }
    // The leader refuses this request and gives the reason, unless the lease has just expired.
    inspect::confirm_fence(servers, found[0].session).await?;
    confirm_lost(servers, found[1..].iter().copied().cloned().collect()).await?;
    output::write(None, &fenced(found[0]))
}

fn is_lost(session: &ClusterSession) -> bool {
    session.awaits_fence() || session.is_silent()
}

fn fenced(session: &ClusterSession) -> String {
    format!(
        "{} is fenced, and its locks are released.\n",
        label(session)
    )
}

/// Confirms the fence of each lost session. Prints only at the end, so that a closed output pipe cannot leave some of
/// the host's sessions unconfirmed.
async fn confirm_lost(
    servers: &Servers,
    sessions: Vec<ClusterSession>,
) -> Result<(), CommandError> {
    let mut said = String::new();
    let ended = follow(servers, sessions, &mut said).await;
    let printed = output::write(None, &said);
    ended.and(printed)
}

/// Polls each session until it is lost or renews its lease, and confirms the lost sessions. This is needed because the
/// leases of a dead host expire at different times, and a host that has rebooted has live sessions of the same name.
async fn follow(
    servers: &Servers,
    mut open: Vec<ClusterSession>,
    said: &mut String,
) -> Result<(), CommandError> {
    let began = Instant::now();
    loop {
        for one in open.extract_if(.., |one| is_lost(one)) {
            inspect::confirm_unless_fenced(servers, one.session).await?;
            *said += &fenced(&one);
        }
        let Some(first) = open.first() else {
            return Ok(());
        };
        if began.elapsed() >= WATCH_MAX {
            let who = label(first);
            return Err(anyhow!(
                "{who} still has its lease; run this again when dlm sessions shows that the lease has expired"
            )
            .into());
        }
        sleep(PAUSE).await;
        let all = inspect::cluster(servers).await?.sessions;
        for before in std::mem::take(&mut open) {
            let Some(now) = find_unfenced(&all, before.session) else {
                continue;
            };
            if !is_lost(now) && now.lease_left_us > before.lease_left_us {
                *said += &format!(
                    "{} has renewed its lease, so it is not fenced.\n",
                    label(now)
                );
            } else {
                open.push(now.clone());
            }
        }
    }
}

fn find_unfenced(all: &[ClusterSession], session: u64) -> Option<&ClusterSession> {
    all.iter()
        .find(|one| one.session == session && !one.is_fenced())
}
