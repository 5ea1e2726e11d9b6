//! Serves `fs-node requests` on the daemon's local socket. This module has its own threads, because all other threads
//! may hang.
//!
//! The command sends one byte. The daemon replies with lines of JSON, and with empty lines while it has nothing to
//! report.

use std::io::{self, BufWriter, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use dlm_admin::graph::Edge;
use dlm_admin::inspect::{self, Blocked, GraphQuery, graph_part};
use fs_node::Node;
use fs_node::internal::Wait;
use fs_node::mount::Mount;
use fs_node::node::Sharing;
use rustix::process::geteuid;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::commands::host::daemons::peer_uid;

pub(crate) const LIST: u8 = b'l';
pub(crate) const FOLLOW: u8 = b'f';

/// The most `fs-node requests` commands that may run on one mount at once. A further command fails.
pub(crate) const REQUEST_READERS_MAX: usize = 8;

/// How long a listing waits for the servers to name the holders of locks.
const HOLDERS_WAIT_MAX: Duration = Duration::from_secs(3);

/// How often `--follow` checks that its reader is still connected, while no request completes.
const QUIET_MAX: Duration = Duration::from_secs(1);

/// Serves root and the daemon's own user, until the process ends.
pub(super) fn start(listener: UnixListener, mount: Mount) -> io::Result<()> {
    let room = Arc::new(Semaphore::new(REQUEST_READERS_MAX));
    let accept = move || {
        for stream in listener.incoming() {
            let Ok(stream) = stream else {
                thread::sleep(QUIET_MAX);
                continue;
            };
            if peer_uid(&stream).is_ok_and(|uid| uid == 0 || uid == geteuid().as_raw())
                && let Ok(place) = Arc::clone(&room).try_acquire_owned()
            {
                let mount = mount.clone();
                let _ = thread::Builder::new().spawn(move || {
                    let _place = place;
                    answer(&stream, &mount)
                });
            }
        }
    };
    thread::Builder::new()
        .name("requests".into())
        .spawn(accept)
        .map(drop)
}

fn answer(mut stream: &UnixStream, mount: &Mount) -> io::Result<()> {
    let mut question = [0];
    stream.read_exact(&mut question)?;
    let to = BufWriter::new(stream);
    match question {
        [LIST] => list(mount, to),
        [FOLLOW] => follow(mount, to),
        _ => Ok(()),
    }
}

fn follow(mount: &Mount, mut to: impl Write) -> io::Result<()> {
    let follower = mount.follow_requests();
    loop {
        writeln!(to)?;
        to.flush()?;
        if let Some(answered) = follower.next(QUIET_MAX) {
            serde_json::to_writer(&mut to, &answered)?;
        }
    }
}

fn list(mount: &Mount, mut to: impl Write) -> io::Result<()> {
    let (mut listing, node, mut known) = (mount.list_requests(), mount.node(), None);
    for wait in listing.requests.iter_mut().flat_map(|it| &mut it.waits) {
        if let Wait::Lock {
            owner, blockers, ..
        } = wait
        {
            let (edges, blocked) =
                known.get_or_insert_with(|| ask_servers(&node).unwrap_or_default());
            let own = edges
                .iter()
                .filter(|it| (it.waiter.session, it.waiter.owner) == (node.session().0, *owner));
            blockers.extend(obstacles(&Vec::from_iter(own), blocked));
        }
    }
    serde_json::to_writer(&mut to, &listing)?;
    writeln!(to)?;
    to.flush()
}

/// Describes the tasks that block a waiter, from its `edges` in the wait-for graph. Adds the conditions of the cluster
/// that explain the wait: the recovery of a blocker that has died or, if no task blocks the waiter, of the lock table.
fn obstacles(edges: &[&Edge], blocked: &[Blocked]) -> Vec<String> {
    let tasks = Vec::from_iter(edges.iter().filter_map(|edge| edge.blocker()));
    let explains = |condition: &&Blocked| match condition {
        Blocked::Fence { session, .. } | Blocked::Replay { session, .. } => {
            edges.iter().any(|it| it.holder.session == session.number)
        }
        _ => tasks.is_empty(),
    };
    let conditions = Vec::from_iter(blocked.iter().filter(explains).map(ToString::to_string));
    [tasks, conditions].concat()
}

/// Queries the lock servers for the edges of the wait-for graph, and for the conditions that block progress.
fn ask_servers(node: &Node) -> Option<(Vec<Edge>, Vec<Blocked>)> {
    (node.sharing() == Sharing::Cluster).then_some(())?;
    let mut query = GraphQuery::default();
    (query.waited_for, query.summary) = (true, true);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .ok()?;
    let servers = node.client().servers();
    let (graph, status) = runtime.block_on(async {
        tokio::join!(
            timeout(HOLDERS_WAIT_MAX, graph_part(servers, &query)),
            timeout(HOLDERS_WAIT_MAX, inspect::cluster(servers))
        )
    });
    // A DNS lookup of a server's name may still hang.
    runtime.shutdown_background();
    let edges = graph.ok().and_then(Result::ok).map(|it| it.0.edges);
    let blocked = status.ok().and_then(Result::ok).map(|it| it.blocked);
    Some((edges.unwrap_or_default(), blocked.unwrap_or_default()))
}
