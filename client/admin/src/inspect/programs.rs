//! The programs that take locks through their machines' agents.

use dlm_locks::Servers;
use glockwork_proto::wire;
use serde::Serialize;

use super::{InspectError, answer, connect};

/// A program that has a lockspace open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Program {
    /// The session of its machine's agent.
    pub session: u64,
    /// The owner of its locks.
    pub owner: u64,
    /// Its name and process id, such as `lvmlockd[812]`.
    pub name: String,
}

/// Lists the programs of those `sessions` that are agents and answer in time.
///
/// # Errors
/// [`InspectError`].
pub async fn programs(servers: &Servers, sessions: Vec<u64>) -> Result<Vec<Program>, InspectError> {
    let (endpoint, mut client) = connect(servers).await?;
    let asking = client.programs(wire::ProgramsRequest { sessions });
    let programs = answer(&endpoint, asking).await?.programs.into_iter();
    let programs = programs.map(|one| Program {
        session: one.session,
        owner: one.owner,
        name: one.name,
    });
    Ok(programs.collect())
}
