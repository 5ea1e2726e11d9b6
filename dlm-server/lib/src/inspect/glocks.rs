//! Implements `Inspect.Glocks`: lists the glocks (cached locks) of filesystem nodes, asking each node's session for a
//! page only as the client reads. A session that does not reply is reported as `silent`. `Look` gives access to this
//! server's state and to its sessions.

use dlm_core::cluster::ClusterState;
use dlm_core::{LockspaceId, ResourceName, SessionId};
use glockwork_proto::glocks::{Glock, GlocksPage, GlocksQuery, GlocksReport};
use glockwork_proto::holders::QueryId;
use glockwork_proto::render::glocks_page;
use glockwork_proto::wire;
use tokio::time::timeout;
use tonic::Status;

use super::Look;
use super::ask::{Other, with_timeout};
use super::limiter::PageSender;
use crate::error::LookError;
use crate::limits::REPORT_WAIT_MAX;
use crate::machine::ServerMachine;

/// A session and one of its open lockspaces, whose glocks are dumped.
#[derive(Clone, Debug)]
pub(super) struct Target {
    lockspace: LockspaceId,
    lockspace_name: String,
    session: SessionId,
    session_name: String,
}

/// Returns, for each of `lockspaces`, the requested live sessions that have it open.
pub(super) fn targets(
    state: &ClusterState,
    lockspaces: &[LockspaceId],
    request: &wire::GlocksRequest,
) -> Result<Vec<Target>, LookError> {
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
                all.push(Target {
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

type Pages = PageSender<wire::GlocksPage>;

/// Fetches the pages at the reader's pace. If a session has no stream here or does not reply, queries it through the
/// other servers.
pub(super) async fn collect<L: Look>(look: L, all: Vec<Target>, others: Vec<Other>, pages: Pages) {
    for target in all {
        let dump = Dump {
            look: &look,
            target: &target,
            pages: &pages,
        };
        if let Err(why) = dump.collect(&others).await {
            return pages.end(Err(why)).await;
        }
    }
}

struct Dump<'a, L> {
    look: &'a L,
    target: &'a Target,
    pages: &'a Pages,
}

impl<L: Look> Dump<'_, L> {
    async fn collect(&self, others: &[Other]) -> Result<(), Status> {
        let mut after = None;
        loop {
            let report = match self.fetch(after.clone()).await? {
                Some(report) => report,
                None if after.is_none() => return self.collect_from_others(others).await,
                None => return self.report_silent().await,
            };
            let GlocksReport { glocks, more, .. } = report;
            // Names must increase, or the paging might never end.
            let order = after.iter().chain(glocks.iter().map(|glock| &glock.name));
            if !order.is_sorted_by(|a, b| a < b) {
                return self.report_silent().await;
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

    async fn fetch(&self, after: Option<ResourceName>) -> Result<Option<GlocksReport>, LookError> {
        let query = GlocksQuery {
            query: QueryId(0),
            lockspace: self.target.lockspace,
            after,
            caches: false,
        };
        let asked = self.look.glocks(self.target.session, query);
        timeout(REPORT_WAIT_MAX, asked).await.unwrap_or(Ok(None))
    }

    /// Forwards the pages from the first other server that reaches the session.
    async fn collect_from_others(&self, others: &[Other]) -> Result<(), Status> {
        for other in others {
            let request = wire::GlocksRequest {
                lockspace: self.target.lockspace_name.clone(),
                session: self.target.session.0,
                local: true,
            };
            let mut client = wire::inspect_client::InspectClient::new(other.channel.clone());
            let Ok(asked) = with_timeout(client.glocks(request)).await else {
                continue;
            };
            let mut theirs = asked.into_inner();
            let mut begun = false;
            loop {
                match with_timeout(theirs.message()).await {
                    Ok(Some(page)) if page.silent && !begun => break,
                    Ok(Some(page)) => {
                        begun = true;
                        self.pages.send(page).await?;
                    }
                    Ok(None) => return Ok(()),
                    Err(_) if begun => return self.report_silent().await,
                    Err(_) => break,
                }
            }
        }
        self.report_silent().await
    }

    /// Reports that the session did not reply, unless it has ended and so has no glocks.
    async fn report_silent(&self) -> Result<(), Status> {
        let session = self.target.session;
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
            lockspace: self.target.lockspace_name.clone(),
            session: self.target.session,
            session_name: self.target.session_name.clone(),
            glocks,
            silent,
        }
    }
}
