//! Replies to a lock server's diagnostic queries: which of this client's tasks hold or wait for its glocks (cached
//! cluster locks), and a dump of those glocks, which takes several queries.
//!
//! Building a reply scans all glocks, so it runs on a blocking thread: the runtime must stay free to renew the lease.

use std::sync::Arc;
use std::time::Duration;

use glockwork_proto::glocks::GlocksQuery;
use glockwork_proto::holders::{HoldersReport, QueryId};
use glockwork_proto::limits::REPORT_ENTRIES_MAX;
use glockwork_proto::link::ToServerFrame;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::glocks::{self, Description, Dump, GlockTable};
use crate::limits::GLOCKS_QUERIES_MAX;
use crate::mailbox::TaskSender;
use crate::session::Shared;

/// An unfinished dump's list of glock names is freed after this time without a query.
const DUMP_KEPT: Duration = Duration::from_secs(10);

pub(crate) enum Query {
    Holders(QueryId),
    Glocks(GlocksQuery),
}

/// Starts a task that replies to one query after the other, until the sender is dropped.
pub(crate) fn start(
    shared: Arc<Shared>,
    sender: TaskSender,
    send: impl Fn(ToServerFrame) + Send + 'static,
) -> mpsc::Sender<Query> {
    let (query_sender, mut queries) = mpsc::channel(2 * GLOCKS_QUERIES_MAX);
    tokio::spawn(async move {
        let mut dump = Dump::default();
        loop {
            let query = match timeout(DUMP_KEPT, queries.recv()).await {
                Ok(query) => query,
                Err(_) => {
                    dump = Dump::default();
                    queries.recv().await
                }
            };
            let Some(query) = query else { return };
            if shared.glocks().is_empty() {
                send(answer(&shared, query, &mut dump));
                continue;
            }
            let (shared, sender) = (Arc::clone(&shared), sender.clone());
            let answered = spawn_blocking(move || {
                // If one of the program's glock hooks panics, the unwinding drops this sender, which ends the session.
                let _sender = sender;
                (answer(&shared, query, &mut dump), dump)
            });
            let Ok((frame, rest)) = answered.await else {
                return;
            };
            dump = rest;
            send(frame);
        }
    });
    query_sender
}

fn answer(shared: &Shared, query: Query, dump: &mut Dump) -> ToServerFrame {
    let mut frame = ToServerFrame::default();
    match query {
        Query::Holders(query) => frame.holders = Some(holders(shared, query)),
        Query::Glocks(query) => {
            frame.glocks = Some(glocks::answer_query(&GlockTable::all(shared), query, dump))
        }
    }
    frame
}

/// Reports all tasks and glock tables of the session; a client without any reports nothing.
fn holders(shared: &Shared, query: QueryId) -> HoldersReport {
    let mut description = Description {
        tasks: shared.tasks().clone(),
        ..Description::default()
    };
    let mut glocks = Vec::new();
    for table in GlockTable::all(shared) {
        glocks.extend(table.report(&mut description));
    }
    // More would not fit into a frame. Free the rest here rather than on a runtime thread.
    glocks.truncate(REPORT_ENTRIES_MAX);
    HoldersReport {
        query,
        tasks: Vec::from_iter(description.tasks),
        glocks,
        details: Box::new(description.details),
    }
}
