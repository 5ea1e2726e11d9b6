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
use dlm_admin::inspect::{GraphQuery, graph_part};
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
    let (mut listing, node, mut edges) = (mount.list_requests(), mount.node(), None);
    for wait in listing.requests.iter_mut().flat_map(|it| &mut it.waits) {
        if let Wait::Lock {
            owner, blockers, ..
        } = wait
        {
            let edges = edges.get_or_insert_with(|| edges_of(&node).unwrap_or_default());
            let own = edges
                .iter()
                .filter(|it| (it.waiter.session, it.waiter.owner) == (node.session().0, *owner));
            blockers.extend(own.filter_map(Edge::blocker));
        }
    }
    serde_json::to_writer(&mut to, &listing)?;
    writeln!(to)?;
    to.flush()
}

/// Queries the lock servers for the edges of the wait-for graph.
fn edges_of(node: &Node) -> Option<Vec<Edge>> {
    (node.sharing() == Sharing::Cluster).then_some(())?;
    let mut query = GraphQuery::default();
    (query.waited_for, query.summary) = (true, true);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .ok()?;
    let servers = node.client().servers();
    let answer =
        runtime.block_on(async { timeout(HOLDERS_WAIT_MAX, graph_part(servers, &query)).await });
    // A DNS lookup of a server's name may still hang.
    runtime.shutdown_background();
    Some(answer.ok()?.ok()?.0.edges)
}
