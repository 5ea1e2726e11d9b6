//! Asks the machines' agents for the names of their programs.

use dlm_core::{Owner, SessionId};
use glockwork_proto::wire;

use super::Look;
use super::ask::sessions;
use crate::error::LookError;

/// Returns the programs of those of the `wanted` sessions that are agents and answer in time.
pub(super) async fn collect<L: Look>(
    look: &L,
    wanted: Vec<u64>,
) -> Result<wire::ProgramsReply, LookError> {
    let live = look.look(move |machine, _| -> Vec<SessionId> {
        let sessions = machine.state().sessions().iter();
        let live = sessions.filter(|(_, one)| one.is_live());
        let wanted = std::collections::BTreeSet::from_iter(wanted);
        let live = live.map(|(&session, _)| session);
        live.filter(|session| wanted.contains(&session.0)).collect()
    });
    let ask = |look: L, session| async move { look.holders(session).await };
    let mut programs = Vec::new();
    for (session, report) in sessions(look, &live.await?, ask).await? {
        let (agent, tasks): (Vec<_>, Vec<_>) =
            (report.tasks.into_iter()).partition(|(owner, _)| *owner == Owner(0));
        if !agent.is_empty() {
            programs.extend(tasks.into_iter().map(|(owner, name)| wire::Program {
                session: session.0,
                owner: owner.0,
                name: name.into(),
            }));
        }
    }
    Ok(wire::ProgramsReply { programs })
}
