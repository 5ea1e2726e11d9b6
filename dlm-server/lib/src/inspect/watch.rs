//! Implements `Inspect.Watch`: streams the lock events and deadlocks of all servers to a client, the *watcher*.
//!
//! A watch polls: its task reads this server's history (a ring buffer of events) every [`WATCH_EVERY`], and one task
//! per other server reads that server's watch stream. The results wait in a queue of a few replies. If the watcher
//! falls behind, the reading stops, but the histories keep advancing. The watcher then gets a count of the overwritten
//! events. *Coverage* is the set of slots (lock table shards) whose events are included. A *pulse* is a keepalive.
//! `Look` gives access to this server's state.
//!
//! | file | what |
//! |---|---|
//! | `filter.rs` | selects the events that a watcher asked for |
//! | `others.rs` | reads the other servers |
//! | `coverage.rs` | tracks each server's coverage |

mod coverage;
mod filter;
mod others;

use std::sync::Arc;

use dlm_core::SlotId;
use glockwork_proto::coverage::Coverage;
use glockwork_proto::{render, wire};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use coverage::CoverageTracker;
use filter::Filter;
use others::{Others, Update};

use super::cycles::{CycleReceiver, missing};
use super::pieces::note_volumes;
use super::{Look, OTHERS_WAIT_MAX};
use crate::access::Caller;
use crate::error::LookError;
use crate::limits::{EVENTS_PER_REPLY_MAX, REPLIES_QUEUED_MAX, WATCH_EVERY, WATCH_PULSE};
use crate::view::history::read;

/// The channel to the watcher. It closes when the watcher is gone.
pub(super) type Replies = mpsc::Sender<Result<wire::WatchReply, Status>>;

/// The watcher's end of that channel.
pub(super) type Stream = ReceiverStream<Result<wire::WatchReply, Status>>;

/// Starts a watch of all servers, or only of this one if `cycles` is `None`. Holds `permit` meanwhile.
pub(super) async fn begin<L: Look>(
    look: L,
    request: wire::WatchRequest,
    caller: Caller,
    cycles: Option<CycleReceiver>,
    permit: impl Send + 'static,
) -> Result<Stream, LookError> {
    let filter = Arc::new(Filter::read(&request)?);
    let begun = look.look(|machine, _| (machine.history().next(), machine.history().watch()));
    let (from, watching) = begun.await?;
    let (replies, stream) = mpsc::channel(REPLIES_QUEUED_MAX);
    tokio::spawn(async move {
        let local = LocalWatch {
            look,
            filter,
            caller,
            from,
        };
        let ended = match cycles {
            None => local.watch(&replies).await,
            Some(cycles) => {
                ClusterWatch::begin(&local, &request, cycles)
                    .watch(local, &replies)
                    .await
            }
        };
        if let Err(why) = ended {
            // The watcher may be gone by now.
            let _ = replies.send(Err(why.into())).await;
        }
        drop((permit, watching));
    });
    Ok(ReceiverStream::new(stream))
}

/// Reads this server's history.
#[derive(Clone)]
struct LocalWatch<L> {
    look: L,
    filter: Arc<Filter>,
    caller: Caller,
    /// The number of the next event.
    from: u64,
}

impl<L: Look> LocalWatch<L> {
    /// Streams only this server's events, until the watcher is gone.
    async fn watch(mut self, to: &Replies) -> Result<(), LookError> {
        let mut coverage = None;
        let mut last_sent = Instant::now();
        loop {
            let (mut reply, more) = self.read().await?;
            self.remove_forbidden(&mut reply).await?;
            let covered = self.slots().await?;
            if coverage.as_ref() != Some(&covered) {
                reply.coverage = Some(render::coverage(Coverage::of(covered.iter().copied())));
                coverage = Some(covered);
            }
            if reply != wire::WatchReply::default() || last_sent.elapsed() >= WATCH_PULSE {
                last_sent = Instant::now();
                if to.send(Ok(reply)).await.is_err() {
                    return Ok(());
                }
            }
            if to.is_closed() {
                return Ok(());
            }
            if !more {
                sleep(WATCH_EVERY).await;
            }
        }
    }

    /// Removes the events and cycles that the caller may not see. Slot events have no lockspace.
    async fn remove_forbidden(&mut self, reply: &mut wire::WatchReply) -> Result<(), LookError> {
        let caller = &mut self.caller;
        note_volumes(&self.look, caller).await?;
        reply
            .events
            .retain(|event| event.lockspace.is_empty() || caller.sees(&event.lockspace));
        for cycles in [&mut reply.appeared, &mut reply.gone] {
            cycles.retain(|cycle| cycle.edges.iter().all(|edge| caller.sees(&edge.lockspace)));
        }
        Ok(())
    }

    /// Returns the events since the last call, and whether more remain.
    async fn read(&mut self) -> Result<(wire::WatchReply, bool), LookError> {
        let from = self.from;
        let found = self.look.look(move |machine, now| {
            (
                machine.server(),
                read(machine, now, from, EVENTS_PER_REPLY_MAX),
            )
        });
        let (server, found) = found.await?;
        self.from = found.next;
        let (missed, more) = (found.missed, found.more);
        let events = found.into_events().into_iter();
        let events = events.filter(|event| self.filter.passes(event));
        let missed = (missed > 0).then_some(wire::Missed {
            server: server.0,
            events: missed,
        });
        let reply = wire::WatchReply {
            events: events.map(render::event).collect(),
            missed: missed.into_iter().collect(),
            ..wire::WatchReply::default()
        };
        Ok((reply, more))
    }

    /// Returns the slots that this server serves.
    async fn slots(&self) -> Result<Vec<SlotId>, LookError> {
        let served = |machine: &crate::machine::ServerMachine, _| {
            machine.served().map(|one| one.slot()).collect()
        };
        self.look.look(served).await
    }
}

/// A watch of all servers, and of deadlocks.
struct ClusterWatch<L> {
    others: Others<L>,
    updates: mpsc::Receiver<Update>,
    coverage: CoverageTracker,
    cycles: CycleReceiver,
    shown: Arc<Vec<wire::Cycle>>,
}

impl<L: Look> ClusterWatch<L> {
    fn begin(local: &LocalWatch<L>, request: &wire::WatchRequest, cycles: CycleReceiver) -> Self {
        let (others, updates) = Others::new(local.look.clone(), request);
        Self {
            others,
            updates,
            coverage: CoverageTracker::default(),
            cycles,
            shown: Arc::default(),
        }
    }

    async fn watch(mut self, mut local: LocalWatch<L>, to: &Replies) -> Result<(), LookError> {
        self.others.follow_all().await?;
        let mut reply = self.first_reply().await;
        let mut pulse = interval_at(Instant::now() + WATCH_PULSE, WATCH_PULSE);
        let mut every = interval(WATCH_EVERY);
        for ticks in [&mut pulse, &mut every] {
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }
        self.coverage.set_local(local.slots().await?);
        self.add_changes(&mut reply);
        // Send a reply even if it is empty: once at the start, and then periodically as a keepalive.
        let mut due = true;
        loop {
            local.remove_forbidden(&mut reply).await?;
            if due || reply != wire::WatchReply::default() {
                due = false;
                if to.send(Ok(std::mem::take(&mut reply))).await.is_err() {
                    return Ok(());
                }
            }
            tokio::select! {
                () = to.closed() => return Ok(()),
                // `self.others` holds a sender, so the channel never closes.
                Some(update) = self.updates.recv() => self.on_update(update, &mut reply),
                _ = self.cycles.changed() => {}
                _ = every.tick() => {
                    let more;
                    (reply, more) = local.read().await?;
                    if more {
                        every.reset_immediately();
                    }
                }
                _ = pulse.tick() => {
                    self.others.follow_all().await?;
                    self.coverage.set_local(local.slots().await?);
                    due = true;
                }
            }
            self.add_changes(&mut reply);
        }
    }

    /// Waits until every other server has reported its coverage, the reply is full, or the timeout expires.
    async fn first_reply(&mut self) -> wire::WatchReply {
        let mut reply = wire::WatchReply::default();
        let until = Instant::now() + OTHERS_WAIT_MAX;
        while !self.coverage.has_all(self.others.followed())
            && reply.events.len() < EVENTS_PER_REPLY_MAX
            && let Ok(Some(update)) = timeout_at(until, self.updates.recv()).await
        {
            self.on_update(update, &mut reply);
        }
        self.coverage.time_out(self.others.followed());
        reply
    }

    fn on_update(&mut self, update: Update, reply: &mut wire::WatchReply) {
        match update {
            Update::Reply(server, remote) => {
                reply.events.extend(remote.events);
                reply.missed.extend(remote.missed);
                if let Some(coverage) = remote.coverage {
                    self.coverage.set_remote(server, coverage);
                }
            }
            Update::Lost(server, why) => self.coverage.mark_unreachable(server, why),
            Update::Removed(server) => {
                self.others.removed(server);
                self.coverage.removed(server);
            }
        }
    }

    /// Adds changes in coverage and deadlock cycles to the reply.
    fn add_changes(&mut self, reply: &mut wire::WatchReply) {
        reply.coverage = self.coverage.take_change().map(render::coverage);
        let now = Arc::clone(&self.cycles.borrow_and_update());
        if !Arc::ptr_eq(&now, &self.shown) {
            reply.appeared = missing(&now, &self.shown);
            reply.gone = missing(&self.shown, &now);
            self.shown = now;
        }
    }
}
