//! Implements `Inspect.Glocks`: lists the glocks (cached locks) of filesystem nodes, asking each node's session for a
//! page only as the client reads. A session that does not answer is reported as *silent*.

use dlm_core::cluster::ClusterState;
use dlm_core::{LockspaceId, ResourceName, SessionId};
use glockwork_proto::glocks::{Glock, GlocksPage, GlocksQuery, GlocksReport};
use glockwork_proto::holders::QueryId;
use glockwork_proto::render::glocks_page;
use glockwork_proto::wire;
use tokio::time::timeout;
use tonic::Status;

use super::Look;
use super::ask::{Other, in_time};
use super::room::Reader;
use crate::error::LookError;
use crate::limits::REPORT_WAIT_MAX;
use crate::machine::ServerMachine;

/// A session and one of its open lockspaces, whose glocks are dumped.
#[derive(Clone, Debug)]
pub(super) struct Whose {
    lockspace: LockspaceId,
    lockspace_name: String,
    session: SessionId,
    session_name: String,
}

/// Returns, for each of `lockspaces`, the requested live sessions that have it open.
pub(super) fn wanted(
    state: &ClusterState,
    lockspaces: &[LockspaceId],
    request: &wire::GlocksRequest,
) -> Result<Vec<Whose>, LookError> {
    let mut all = Vec::new();
    for (&lockspace, open) in state.lockspaces() {
        if !lockspaces.contains(&lockspace) {
            continue;
        }
        for &session in &open.sessions {
            let known = state.sessions().get(&session);
            let known = known.filter(|known| known.is_live());
            let wanted = request.session == 0 || request.session == session.0;
            if let (Some(known), true) = (known, wanted) {
                all.push(Whose {
                    lockspace,
                    lockspace_name: open.name.as_str().into(),
                    session,
                    session_name: known.name.as_str().into(),
                });
            }
        }
    }
    if all.is_empty() && request.session != 0 {
        return Err(LookError::NoSuchSession(request.session));
    }
    Ok(all)
}

type Pages = Reader<wire::GlocksPage>;

type Flow = Result<(), Status>;

/// Fetches the pages at the reader's pace. If a session has no stream here or does not answer, queries it through the
/// other servers.
pub(super) async fn collect<L: Look>(look: L, all: Vec<Whose>, others: Vec<Other>, pages: Pages) {
    for whose in all {
        let asking = Asking {
            look: &look,
            whose: &whose,
            pages: &pages,
        };
        if let Err(why) = asking.collect(&others).await {
            return pages.end(Err(why)).await;
        }
    }
}

struct Asking<'a, L> {
    look: &'a L,
    whose: &'a Whose,
    pages: &'a Pages,
}

impl<L: Look> Asking<'_, L> {
    async fn collect(&self, others: &[Other]) -> Flow {
        let mut after = None;
        loop {
            let report = match self.ask(after.clone()).await? {
                Some(report) => report,
                None if after.is_none() => return self.collect_elsewhere(others).await,
                None => return self.silent().await,
            };
            let GlocksReport { glocks, more, .. } = report;
            // Names must increase, or the paging might never end.
            let order = after.iter().chain(glocks.iter().map(|glock| &glock.name));
            if !order.is_sorted_by(|a, b| a < b) {
                return self.silent().await;
            }
            let Some(last) = glocks.last() else {
                return Ok(());
            };
            after = Some(last.name.clone());
            let page = glocks_page(&self.page(glocks, false));
            self.pages.send(page).await?;
            if !more {
                return Ok(());
            }
        }
    }

    async fn ask(&self, after: Option<ResourceName>) -> Result<Option<GlocksReport>, LookError> {
        let query = GlocksQuery {
            query: QueryId(0),
            lockspace: self.whose.lockspace,
            after,
            caches: false,
        };
        let asked = self.look.glocks(self.whose.session, query);
        timeout(REPORT_WAIT_MAX, asked).await.unwrap_or(Ok(None))
    }

    /// Forwards the pages from the first other server that reaches the session.
    async fn collect_elsewhere(&self, others: &[Other]) -> Flow {
        for other in others {
            let request = wire::GlocksRequest {
                lockspace: self.whose.lockspace_name.clone(),
                session: self.whose.session.0,
                local: true,
            };
            let mut client = wire::inspect_client::InspectClient::new(other.channel.clone());
            let Ok(asked) = in_time(client.glocks(request)).await else {
                continue;
            };
            let mut theirs = asked.into_inner();
            let mut begun = false;
            loop {
                match in_time(theirs.message()).await {
                    Ok(Some(page)) if page.silent && !begun => break,
                    Ok(Some(page)) => {
                        begun = true;
                        self.pages.send(page).await?;
                    }
                    Ok(None) => return Ok(()),
                    Err(_) if begun => return self.silent().await,
                    Err(_) => break,
                }
            }
        }
        self.silent().await
    }

    /// Reports the session as silent, unless it has ended and so has no glocks.
    async fn silent(&self) -> Flow {
        let session = self.whose.session;
        let known = move |machine: &ServerMachine, _| {
            let known = machine.state().sessions().get(&session);
            known.is_some_and(dlm_core::cluster::Session::is_live)
        };
        if self.look.look(known).await == Ok(false) {
            return Ok(());
        }
        self.pages
            .send(glocks_page(&self.page(Vec::new(), true)))
            .await
    }

    fn page(&self, glocks: Vec<Glock>, silent: bool) -> GlocksPage {
        GlocksPage {
            lockspace: self.whose.lockspace_name.clone(),
            session: self.whose.session,
            session_name: self.whose.session_name.clone(),
            glocks,
            silent,
        }
    }
}
