//! Implements `Failures.List`, and collects the failures that all servers have seen for the web page.

use std::time::Instant;

use dlm_core::Tick;
use glockwork_proto::render::{wire_death, wire_fenced};
use glockwork_proto::wire::failures_client::FailuresClient;
use glockwork_proto::wire::{ListFailuresReply, ListFailuresRequest, SessionFailure};
use glockwork_views::internal::failures::Failures;

use super::Look;
use super::ask::others;
use crate::error::LookError;
use crate::history::Failure;

/// Lists the failures that this server has seen.
pub(super) async fn own<L: Look>(look: &L) -> Result<ListFailuresReply, LookError> {
    let listing = look.look(|machine, now| {
        let mut reply = ListFailuresReply::default();
        let failures = machine.history().failures();
        reply.failures = failures.map(|failure| render(failure, now)).collect();
        reply
    });
    listing.await
}

/// Merges the failures that this server and the reachable other servers have seen.
pub(crate) async fn of_cluster<L: Look>(look: &L) -> Result<Failures, LookError> {
    let mut failures = Failures::default();
    failures.merge(own(look).await?, Instant::now());
    let ask = |channel| async move {
        let reply = (FailuresClient::new(channel).list(ListFailuresRequest::default())).await?;
        Ok(reply.map(|reply| (reply, Instant::now())))
    };
    for (reply, received) in others(look, false).await?.ask(ask).await {
        failures.merge(reply, received);
    }
    Ok(failures)
}

fn render(failure: &Failure, now: Tick) -> SessionFailure {
    let mut to = SessionFailure::default();
    (to.session, to.name) = (failure.session.0, failure.name.to_string());
    to.set_cause(wire_death(failure.why));
    to.died_age_us = now.since(failure.died);
    if let Some((at, how)) = failure.fenced {
        to.fenced_age_us = Some(now.since(at));
        to.set_fenced_by(how.map(wire_fenced).unwrap_or_default());
    }
    if let Some((at, by)) = &failure.replay {
        (to.replay_age_us, to.replayer) = (Some(now.since(*at)), by.to_string());
    }
    to.released_age_us = failure.released.map(|at| now.since(at));
    if let Some((at, session)) = failure.rejoined {
        (to.rejoined_age_us, to.successor) = (Some(now.since(at)), session.0);
    }
    to
}
