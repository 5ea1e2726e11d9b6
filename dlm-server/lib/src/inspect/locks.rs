//! Implements the gRPC call `Inspect.Locks`: merges all servers' lock listings, page by page at the client's pace. The
//! last page's `Coverage` says whether any server's locks are missing. `Look` gives access to this server's state.
//!
//! A `Limiter` limits how many requests run at once. A listing starts under the limiter for short requests. If it
//! has many locks, it moves to the one for long requests, so that it does not delay cheap requests.

use std::time::{Duration, Instant};

use dlm_core::Tick;
use glockwork_proto::coverage::Coverage;
use glockwork_proto::limits::LOCKS_PER_PAGE_MAX;
use glockwork_proto::render::{ListedResource, LocksPages};
use glockwork_proto::{convert, render, wire};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::ask::{Other, others};
use super::limiter::{Limiter, Limiters, PageSender};
use super::{Look, pieces};
use crate::access::Caller;
use crate::error::LookError;
use crate::limits::SHORT_LISTING_LOCKS_MAX;
use crate::view::listing::Listing;
use crate::view::merge::LocksMerge;
use crate::view::names_in;

/// A page is sent at this interval even if it is empty, because a reader times out if the server sends nothing.
const PAGE_EVERY: Duration = Duration::from_millis(250);

/// Another server, and the stream of its listing.
type RemoteListing = (Other, Streaming<wire::LocksPage>);

/// Starts a listing, and spawns a task to produce its pages.
pub(super) async fn begin<L: Look>(
    look: L,
    request: wire::LocksRequest,
    caller: Caller,
    limiters: &Limiters,
) -> Result<ReceiverStream<Result<wire::LocksPage, Status>>, LookError> {
    let (to, pages) = mpsc::channel(1);
    let sender = PageSender::acquire(&limiters.short, to).await?;
    let ours = Listing::of_locks(pieces::lockspaces(&look, &request.lockspace, &caller).await?);
    let mut others = others(&look, request.local).await?;
    let asked = others.ask(|channel| {
        let request = wire::LocksRequest {
            local: true,
            ..request.clone()
        };
        let mut client = wire::inspect_client::InspectClient::new(channel);
        async move { client.locks(request).await }
    });
    let lists = asked.await;
    let theirs = others.all.into_iter().zip(lists).collect();
    let (began, uptime_us) = look
        .look(|machine, now| (now, now.since(machine.started())))
        .await?;
    let mut pager = Pager {
        sender,
        long: Some(limiters.long.clone()),
        caller,
        began,
        uptime_us,
        page: Vec::new(),
        in_page: 0,
        merged: 0,
        sent: Instant::now(),
    };
    tokio::spawn(async move {
        let outcome = pager.merge(&look, ours, theirs, others.coverage).await;
        pager.sender.end(outcome).await;
    });
    Ok(ReceiverStream::new(pages))
}

/// Builds pages from the resources that the caller may see.
struct Pager {
    sender: PageSender<wire::LocksPage>,
    /// The limiter to move to if the listing turns out to be long.
    long: Option<Limiter>,
    caller: Caller,
    began: Tick,
    uptime_us: u64,
    page: Vec<wire::LockedResource>,
    /// The number of locks in `page`.
    in_page: usize,
    /// The number of locks merged so far.
    merged: usize,
    sent: Instant,
}

impl Pager {
    /// Reads all listings to their end, and sends the merged pages. Source 0 is this server, the rest are `theirs`.
    async fn merge<L: Look>(
        &mut self,
        look: &L,
        mut ours: Listing,
        mut theirs: Vec<RemoteListing>,
        mut coverage: Coverage,
    ) -> Result<(), Status> {
        let mut merge = LocksMerge::new(1 + theirs.len());
        while let Some(source) = merge.wants() {
            if ours.names().max(self.merged) > SHORT_LISTING_LOCKS_MAX
                && let Some(long) = self.long.take()
            {
                self.sender.move_to(long).await?;
            }
            match source.checked_sub(1) {
                None if ours.is_done() => merge.end(source),
                None => {
                    let pages;
                    (ours, pages) = read_local(look, ours, self.began).await?;
                    pages.for_each(|page| merge.page(source, page.resources));
                }
                Some(at) => match read_remote(&mut theirs[at], &mut coverage).await {
                    Some(page) => merge.page(source, page.resources),
                    None => merge.end(source),
                },
            }
            while let Some(resource) = merge.take() {
                self.add(resource).await?;
            }
            if self.sent.elapsed() >= PAGE_EVERY {
                self.flush(None).await?;
            }
        }
        coverage.slots.extend(ours.slots());
        self.flush(Some(render::coverage(coverage))).await
    }

    async fn add(&mut self, mut resource: wire::LockedResource) -> Result<(), Status> {
        let locks = resource.locks.len();
        self.merged += locks;
        if locks == 0 || !self.caller.sees(&resource.lockspace) {
            return Ok(());
        }
        resource
            .value
            .take_if(|_| !self.caller.sees_values(&resource.lockspace));
        if self.in_page + locks > LOCKS_PER_PAGE_MAX {
            self.flush(None).await?;
        }
        self.in_page += locks;
        self.page.push(resource);
        Ok(())
    }

    async fn flush(&mut self, coverage: Option<wire::Coverage>) -> Result<(), Status> {
        let page = wire::LocksPage {
            resources: std::mem::take(&mut self.page),
            uptime_us: self.uptime_us,
            coverage,
        };
        self.sender.send(page).await?;
        (self.in_page, self.sent) = (0, Instant::now());
        Ok(())
    }
}

async fn read_local<L: Look>(
    look: &L,
    ours: Listing,
    began: Tick,
) -> Result<(Listing, LocksPages), LookError> {
    let stepped = pieces::step(look, ours, |ours, machine, _| {
        ours.step(machine);
        (names_in(machine, ours.found()), machine.server())
    });
    let (mut ours, (names, server)) = stepped.await?;
    let found = ours.take().into_iter().map(|(epoch, mut detail)| {
        // Hide the locks of ended sessions, which are being purged.
        detail
            .locks
            .retain(|lock| names.sessions.contains_key(&lock.session));
        ListedResource { epoch, detail }
    });
    Ok((
        ours,
        LocksPages::new(found.collect(), names, (server, began)),
    ))
}

/// Reads the next page. Returns `None` at the end, or if the server fails, which `coverage` then records.
async fn read_remote(
    (other, pages): &mut RemoteListing,
    coverage: &mut Coverage,
) -> Option<wire::LocksPage> {
    let why = match other.answer(pages.message()).await {
        Ok(None) => return None,
        Ok(Some(page)) if page.coverage.is_none() => return Some(page),
        Ok(Some(mut page)) => match convert::coverage(page.coverage.take()) {
            Ok(covered) => {
                coverage.merge(covered);
                return Some(page);
            }
            Err(why) => why.to_string(),
        },
        Err(why) => why,
    };
    let (server, one) = other.unreachable(why);
    coverage.unreachable.insert(server, one);
    None
}
