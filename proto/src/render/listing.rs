//! Encodes listings of locks and lockspaces, with names resolved, and a server's history of lock events.

use std::vec;

use dlm_core::detail::{LockDetail, ResourceDetail};
use dlm_core::{Epoch, ServerId, Tick};

use super::fields::{self, name_bytes, value_bytes};
use super::graph::Names;
use crate::coverage::Coverage;
use crate::events::{Event, EventKind, History};
use crate::limits::LOCKS_PER_PAGE_MAX;
use crate::listing::LockspaceListing;
use crate::wire;

/// A resource with its locks, and the epoch of its slot (shard), which grows whenever the slot gets a new master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedResource {
    pub epoch: Epoch,
    pub detail: ResourceDetail,
}

/// An iterator that encodes a listing of one server's locks, a page at a time.
#[derive(Debug)]
pub struct LocksPages {
    resources: vec::IntoIter<ListedResource>,
    /// The remainder of a resource that did not fit into the previous page.
    rest: Option<ListedResource>,
    names: Names,
    server: ServerId,
    now: Tick,
}

impl LocksPages {
    /// Creates the pages for locks that `server` masters. Ages are relative to `now`.
    #[must_use]
    pub fn new(
        resources: Vec<ListedResource>,
        names: Names,
        (server, now): (ServerId, Tick),
    ) -> Self {
        Self {
            resources: resources.into_iter(),
            rest: None,
            names,
            server,
            now,
        }
    }

    /// Encodes a resource with at most `room` locks, and returns their count. Keeps the remainder for the next page.
    fn part(&mut self, listed: ListedResource, room: usize) -> (wire::LockedResource, usize) {
        let ListedResource {
            epoch,
            detail: mut resource,
        } = listed;
        let count = resource.locks.len().min(room);
        let rest = resource.locks.split_off(count);
        let locks = resource.locks.iter();
        let part = wire::LockedResource {
            lockspace: self.names.lockspace(resource.lockspace),
            name: name_bytes(&resource.name),
            value: resource.value.as_ref().map(value_bytes),
            value_invalid: !resource.value_valid,
            locks: locks
                .map(|lock| locked_lock(lock, &self.names, self.now))
                .collect(),
            server: self.server.0,
            epoch: epoch.0,
        };
        if !rest.is_empty() {
            let detail = ResourceDetail {
                locks: rest,
                ..resource
            };
            self.rest = Some(ListedResource { epoch, detail });
        }
        (part, count)
    }
}

impl Iterator for LocksPages {
    type Item = wire::LocksPage;

    fn next(&mut self) -> Option<wire::LocksPage> {
        let mut page = wire::LocksPage {
            uptime_us: self.now.0,
            ..wire::LocksPage::default()
        };
        let mut room = LOCKS_PER_PAGE_MAX;
        while room > 0
            && let Some(resource) = self.rest.take().or_else(|| self.resources.next())
        {
            let (part, count) = self.part(resource, room);
            page.resources.push(part);
            // Every resource counts as at least one lock.
            room -= count.max(1);
        }
        (!page.resources.is_empty()).then_some(page)
    }
}

fn locked_lock(lock: &LockDetail, names: &Names, now: Tick) -> wire::LockedLock {
    wire::LockedLock {
        session: lock.session.0,
        session_name: names.session(lock.session),
        lock: lock.lock.0,
        owner: lock.owner.0,
        queue: fields::queue(lock.queue).into(),
        granted: fields::mode_or_none(lock.granted).into(),
        requested: fields::mode_or_none(lock.requested).into(),
        flags: lock.flags.bits(),
        status_flags: lock.status.bits().into(),
        token: lock.token.0,
        told: fields::mode_or_none(lock.told).into(),
        age_us: now.since(lock.since),
        orphan: lock.orphan,
    }
}

/// Encodes the reply to a `LockspacesRequest`.
#[must_use]
pub fn lockspaces(lockspaces: Vec<LockspaceListing>, coverage: Coverage) -> wire::LockspacesReply {
    let lockspaces = lockspaces.into_iter().map(|lockspace| wire::Lockspace {
        name: lockspace.name,
        id: lockspace.id.0,
        options: Some(fields::lockspace_options(lockspace.options)),
        sessions: lockspace
            .sessions
            .into_iter()
            .map(|(session, name)| wire::LockspaceSession {
                session: session.0,
                name,
            })
            .collect(),
        resources: lockspace.resources,
        locks: lockspace.locks,
        waiting: lockspace.waiting,
        orphans: lockspace.orphans,
    });
    wire::LockspacesReply {
        lockspaces: lockspaces.collect(),
        coverage: Some(super::coverage(coverage)),
    }
}

#[must_use]
pub fn event(event: Event) -> wire::Event {
    let by = event.by.map(|(by, name)| (by.0, name));
    let (by, by_name) = by.unwrap_or_default();
    let status = event.status.map(fields::status);
    wire::Event {
        server: event.server.0,
        sequence: event.sequence,
        at_us: event.at_us,
        age_us: event.age_us,
        kind: event_kind(event.kind).into(),
        lockspace: event.lockspace,
        name: name_bytes(&event.name),
        session: event.session.0,
        session_name: event.session_name,
        lock: event.lock.0,
        owner: event.owner.0,
        had: fields::mode_or_none(event.had).into(),
        mode: fields::mode_or_none(event.mode).into(),
        token: event.token.0,
        waited_us: event.waited_us,
        held_us: event.held_us,
        status: status.map_or(0, |(status, _)| status.into()),
        refusal: status.map_or(0, |(_, refusal)| refusal.into()),
        by,
        by_name,
        ended: event.ended,
        slot: event.slot.number(),
        epoch: event.epoch.0,
    }
}

#[must_use]
pub fn history(history: History) -> wire::HistoryReply {
    wire::HistoryReply {
        events: history.events.into_iter().map(event).collect(),
        server: history.server.0,
        slot: history.slot.number(),
        epoch: history.epoch.0,
        dropped: history.dropped,
        resources: history.resources,
        forgotten: history.forgotten,
    }
}

#[must_use]
pub const fn event_kind(kind: EventKind) -> wire::EventKind {
    match kind {
        EventKind::Waits => wire::EventKind::Waits,
        EventKind::Granted => wire::EventKind::Granted,
        EventKind::Converted => wire::EventKind::Converted,
        EventKind::Demoted => wire::EventKind::Demoted,
        EventKind::Callback => wire::EventKind::Callback,
        EventKind::Released => wire::EventKind::Released,
        EventKind::Cancelled => wire::EventKind::Cancelled,
        EventKind::Denied => wire::EventKind::Denied,
        EventKind::Recovered => wire::EventKind::Recovered,
        EventKind::Moved => wire::EventKind::Moved,
    }
}

#[cfg(test)]
mod tests;
