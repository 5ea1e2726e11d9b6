//! Reports this node's glocks with their holders and waiters: for the servers' lock graph (who waits for whom), for
//! their paged queries, and as text in the format of gfs2's glock dump.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fmt::Write;
use std::sync::Arc;

use dlm_core::deadlock::{GlockReport, HolderReport};
use dlm_core::{LockspaceId, Owner};
use glock_core::{Glock, GlockDump, GlockFlags, GlockName, State};
use glockwork_proto::caches::{Cache, CacheCounters};
use glockwork_proto::glocks::{self as proto, GlocksQuery, GlocksReport, ObjectLines};
use glockwork_proto::holders::QueryId;
use glockwork_proto::limits::CACHES_PER_REPORT_MAX;
use glockwork_proto::{GLOCKS_PER_PAGE_MAX, Name};

use super::shard::Entry;
use super::users::{Description, User};
use super::{GlockTable, Glocks};
use crate::clock;

impl GlockTable {
    /// Returns every glock with a holder or waiter, and adds their tasks to `description`.
    pub(crate) fn report(&self, description: &mut Description) -> Vec<GlockReport> {
        for (&owner, name) in self.tasks().iter() {
            description.task(owner, name);
        }
        let (mut glocks, mut users) = (Vec::new(), Vec::new());
        for shard in self.shards() {
            let used = shard
                .glocks
                .values()
                .filter(|entry| !entry.slots.is_empty());
            for entry in used {
                let report = self.report_glock(entry);
                users.extend(report.holders.iter().map(|holder| User {
                    name: entry.glock.name(),
                    owner: holder.owner,
                    granted: holder.granted,
                }));
                glocks.push(report);
            }
        }
        glocks.sort_by(|a, b| a.name.cmp(&b.name));
        self.objects.describe(&users, description);
        glocks
    }

    fn report_glock(&self, entry: &Entry) -> GlockReport {
        let now = clock::now();
        let holders = entry.glock.holders().filter_map(|holder| {
            let slot = entry.slots.iter().find(|slot| slot.id == holder.id)?;
            // A trylock or a wait with a timeout cannot be part of a deadlock, so the lock graph gets no edge for it.
            if !holder.granted && (slot.is_timed || holder.is_try()) {
                return None;
            }
            Some(HolderReport {
                serial: holder.id.0,
                owner: holder.owner,
                mode: holder.state.mode(),
                granted: holder.granted,
                role: slot.label.as_ref().map_or(slot.role, |label| label.role()),
                pins: slot.label.as_ref().map_or(0, |label| label.pins()),
                age_us: now.since(holder.since),
            })
        });
        let name = self.objects.resource(entry.glock.name());
        GlockReport {
            lockspace: self.lockspace,
            name,
            holders: holders.collect(),
        }
    }
}

impl Glocks {
    /// Lists the tasks that wait, each with its glock and the state that it wants.
    #[doc(hidden)]
    #[must_use]
    pub fn waiters(&self) -> Vec<(Owner, GlockName, State)> {
        let mut all = Vec::new();
        for shard in self.inner.shards() {
            for entry in shard.glocks.values() {
                let waiting = entry.glock.holders().filter(|holder| !holder.granted);
                all.extend(waiting.map(|holder| (holder.owner, entry.glock.name(), holder.state)));
            }
        }
        all
    }

    /// Returns whether a task waits for this glock.
    #[doc(hidden)]
    #[must_use]
    pub fn has_waiter(&self, name: GlockName) -> bool {
        let shard = self.inner.shard(name);
        (shard.glocks.get(&name)).is_some_and(|it| it.glock.holders().any(|holder| !holder.granted))
    }

    /// Dumps all glocks as gfs2 does: a `G:` line, the holders, and the object's line if it has one and the glock is
    /// not in UN.
    #[must_use]
    pub fn dump(&self) -> String {
        let inner = &self.inner;
        let mut glocks = Vec::new();
        for shard in inner.shards() {
            glocks.extend(shard.glocks.values().map(|entry| entry.glock.clone()));
        }
        glocks.sort_by_key(Glock::name);
        let tasks = inner.tasks().clone();
        let now = clock::now();
        let mut text = String::new();
        for glock in glocks {
            let mut dump = glock.dump(now);
            let object = inner.object_line(&mut dump);
            let task = |owner: Owner| tasks.get(&owner).map(String::as_str);
            // Writing to a string does not fail.
            let _ = dump.write(task, &mut text);
            if let Some(line) = object {
                let _ = writeln!(text, " {line}");
            }
        }
        text
    }
}

impl GlockTable {
    pub(crate) fn lockspace(&self) -> LockspaceId {
        self.lockspace
    }

    /// Dumps one glock, if it still exists.
    pub(crate) fn dump_of(&self, name: GlockName) -> Option<proto::Glock> {
        let now = clock::now();
        let mut dump = self.shard(name).glocks.get(&name)?.glock.dump(now);
        // The user's hook must run outside the shard's mutex.
        let object = self.object_line(&mut dump);
        let tasks = self.tasks();
        let holders = dump.holders.iter().map(|holder| proto::GlockHolder {
            state: holder.state.mode(),
            flags: holder.flags.bits(),
            granted: holder.granted,
            owner: holder.owner,
            task: tasks.get(&holder.owner).map(|name| Name::lossy(name)),
            age_us: holder.age_us,
        });
        let glock = proto::Glock {
            name: name.resource(),
            state: dump.state.mode(),
            target: dump.target.mode(),
            demanded: dump.demanded.map(State::mode),
            demanded_us: dump.demanded_us,
            flags: dump.flags.bits(),
            references: dump.references,
            hold_ms: dump.hold_ms,
            holders: holders.collect(),
            holders_left_out: 0,
            object: object.as_deref().and_then(ObjectLines::lossy),
        };
        Some(glock.cut())
    }

    /// Returns the object's line and sets its flag in `dump`, unless there is none or the glock is in UN.
    fn object_line(&self, dump: &mut GlockDump) -> Option<String> {
        if dump.state == State::Un {
            return None;
        }
        let line = self.objects.dump(dump.name)?;
        dump.flags |= GlockFlags::OBJECT;
        Some(line)
    }
}

/// Replies to a query with a page of glocks or with their counters.
pub(crate) fn answer_query(
    tables: &[Arc<GlockTable>],
    query: GlocksQuery,
    dump: &mut Dump,
) -> GlocksReport {
    if query.caches {
        return GlocksReport {
            caches: caches(tables),
            ..empty_report(query.query)
        };
    }
    page(tables, query, dump)
}

const fn empty_report(query: QueryId) -> GlocksReport {
    GlocksReport {
        query,
        glocks: Vec::new(),
        more: false,
        caches: Vec::new(),
    }
}

/// Sums the counters of a session's tables by lockspace.
fn caches(tables: &[Arc<GlockTable>]) -> Vec<Cache> {
    let mut caches: BTreeMap<LockspaceId, CacheCounters> = BTreeMap::new();
    for table in tables {
        let (counted, glocks) = table.counters();
        let sum = caches.entry(table.lockspace).or_default();
        sum.glocks += glocks as u64;
        sum.requests += counted.requests;
        sum.hits += counted.cached;
        sum.demotions += counted.demotions;
        sum.callbacks += counted.callbacks;
    }
    let caches = caches.into_iter().take(CACHES_PER_REPORT_MAX);
    caches
        .map(|(lockspace, counters)| Cache {
            lockspace,
            counters,
        })
        .collect()
}

/// The names remaining in a paged dump. Keeping them between pages avoids a scan of all glocks per page.
#[derive(Default)]
pub(crate) struct Dump {
    /// Where the last page ended.
    at: Option<(LockspaceId, GlockName)>,
    names: BinaryHeap<Reverse<GlockName>>,
}

/// Builds a page of the glocks in all tables of a session. If two tables have the same glock, the page shows the first
/// table's.
fn page(tables: &[Arc<GlockTable>], query: GlocksQuery, dump: &mut Dump) -> GlocksReport {
    let lockspace = query.lockspace;
    let tables = || tables.iter().filter(|table| table.lockspace() == lockspace);
    let mut after = query.after.as_ref().and_then(GlockName::of_resource);
    let Dump { at, mut names } = std::mem::take(dump);
    if after.is_none_or(|after| at != Some((lockspace, after))) {
        let mut all = Vec::new();
        for shard in tables().flat_map(|table| table.shards()) {
            let later = shard.glocks.keys().filter(|&&name| Some(name) > after);
            all.extend(later.copied().map(Reverse));
        }
        names = all.into();
    }
    let (mut report, mut room) = (empty_report(query.query), GLOCKS_PER_PAGE_MAX);
    while let Some(&Reverse(name)) = names.peek() {
        if Some(name) > after
            && let Some(glock) = tables().find_map(|table| table.dump_of(name))
        {
            // A single glock always fits into an empty page.
            let Some(rest) = room.checked_sub(glock.entries()) else {
                let at = after.map(|after| (lockspace, after));
                (*dump, report.more) = (Dump { at, names }, true);
                break;
            };
            (room, after) = (rest, Some(name));
            report.glocks.push(glock);
        }
        names.pop();
    }
    report
}
