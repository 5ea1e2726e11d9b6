//! Encodes sessions' reports of their glocks (cached locks), holders and counters, and the replies that pass them on.

use dlm_core::deadlock::{GlockReport, HolderReport};
use prost::bytes::Bytes;

use super::fields::{self, name_bytes};
use crate::caches::{Cache, CacheCounters, Caches};
use crate::glocks::{Glock, GlockHolder, GlocksPage, GlocksQuery, GlocksReport};
use crate::holders::HoldersReport;
use crate::internal::details::{Process, ProcessKind};
use crate::limits::{REPORT_ENTRIES_MAX, path_entries};
use crate::name::Name;
use crate::wire;

#[must_use]
pub fn glocks_page(page: &GlocksPage) -> wire::GlocksPage {
    wire::GlocksPage {
        lockspace: page.lockspace.clone(),
        session: page.session.0,
        session_name: page.session_name.clone(),
        glocks: page.glocks.iter().map(glock).collect(),
        silent: page.silent,
    }
}

pub(super) fn glocks_query(query: &GlocksQuery) -> wire::GlocksQuery {
    let after = query.after.as_ref();
    wire::GlocksQuery {
        query: query.query.0,
        lockspace: query.lockspace.0,
        after: after.map_or_else(Bytes::new, name_bytes),
        caches: query.caches,
    }
}

pub(super) fn glocks_report(report: &GlocksReport) -> wire::GlocksReport {
    wire::GlocksReport {
        query: report.query.0,
        glocks: report.glocks.iter().map(glock).collect(),
        more: report.more,
        caches: report.caches.iter().map(cache).collect(),
    }
}

fn glock(glock: &Glock) -> wire::Glock {
    let object = glock.object.as_ref();
    wire::Glock {
        name: name_bytes(&glock.name),
        state: fields::mode(glock.state).into(),
        target: fields::mode(glock.target).into(),
        demanded: fields::mode_or_none(glock.demanded).into(),
        demanded_us: glock.demanded_us,
        flags: glock.flags,
        references: glock.references,
        hold_ms: glock.hold_ms,
        holders: glock.holders.iter().map(holder).collect(),
        holders_left_out: glock.holders_left_out,
        object: object.map_or_else(String::new, |lines| lines.as_str().into()),
    }
}

fn holder(holder: &GlockHolder) -> wire::GlockHolder {
    let task = holder.task.as_ref();
    wire::GlockHolder {
        state: fields::mode(holder.state).into(),
        flags: holder.flags,
        granted: holder.granted,
        owner: holder.owner.0,
        task: task.map_or_else(String::new, |name| name.as_str().into()),
        age_us: holder.age_us,
    }
}

pub(super) fn holders_report(report: &HoldersReport) -> wire::HoldersReport {
    let mut left = REPORT_ENTRIES_MAX;
    let mut fits = |entries: usize| match left.checked_sub(entries) {
        Some(rest) => {
            left = rest;
            true
        }
        None => false,
    };
    let details = &report.details;
    let name_or_empty = |name: &Option<Name>| name.as_ref().map_or("", Name::as_str).into();
    wire::HoldersReport {
        query: report.query.0,
        glocks: report
            .glocks
            .iter()
            .take_while(|glock| fits(1 + glock.holders.len()))
            .map(glock_holders)
            .collect(),
        // The glocks get the space first, because a task without a name can still be shown by its number.
        tasks: report
            .tasks
            .iter()
            .take_while(|_| fits(1))
            .map(|(owner, name)| wire::TaskName {
                owner: owner.0,
                name: name.as_str().into(),
            })
            .collect(),
        host: name_or_empty(&details.host),
        machine: name_or_empty(&details.machine),
        programs: details
            .programs
            .iter()
            .take_while(|_| fits(1))
            .map(|(owner, program)| wire::LockProgram {
                owner: owner.0,
                name: program.name.as_str().into(),
                thread: program.thread,
            })
            .collect(),
        processes: details
            .processes
            .iter()
            .take_while(|_| fits(1))
            .map(process)
            .collect(),
        paths: details
            .paths
            .iter()
            .take_while(|(_, path)| fits(path_entries(path.as_str())))
            .map(|(&inode, path)| wire::FilePath {
                inode,
                path: path.as_str().into(),
            })
            .collect(),
    }
}

fn process((&id, process): (&u32, &Process)) -> wire::LockProcess {
    let kind = match process.kind {
        ProcessKind::Single => wire::ProcessKind::Single,
        ProcessKind::Dlm => wire::ProcessKind::Dlm,
        ProcessKind::Other => wire::ProcessKind::Unspecified,
    };
    wire::LockProcess {
        id,
        kind: kind.into(),
        child: process.child,
    }
}

fn glock_holders(glock: &GlockReport) -> wire::GlockHolders {
    wire::GlockHolders {
        lockspace: glock.lockspace.0,
        name: name_bytes(&glock.name),
        holders: glock.holders.iter().map(local_holder).collect(),
    }
}

fn local_holder(holder: &HolderReport) -> wire::LocalHolder {
    wire::LocalHolder {
        serial: holder.serial,
        owner: holder.owner.0,
        mode: fields::mode(holder.mode).into(),
        granted: holder.granted,
        role: fields::role(holder.role).into(),
        pins: holder.pins,
        age_us: holder.age_us,
    }
}

/// Encodes the cache statistics of a cluster.
#[must_use]
pub fn caches_reply(all: Caches) -> wire::CachesReply {
    let caches = all.caches.into_iter().map(|one| wire::SessionCache {
        session: one.session.0,
        session_name: one.session_name,
        lockspace: one.lockspace,
        counters: Some(counters(&one.counters)),
    });
    let silent = all.silent.into_iter();
    wire::CachesReply {
        caches: caches.collect(),
        silent: silent
            .map(|(session, name)| wire::SilentSession {
                session: session.0,
                name,
            })
            .collect(),
    }
}

pub(super) fn cache(cache: &Cache) -> wire::Cache {
    wire::Cache {
        lockspace: cache.lockspace.0,
        counters: Some(counters(&cache.counters)),
    }
}

const fn counters(counters: &CacheCounters) -> wire::CacheCounters {
    wire::CacheCounters {
        glocks: counters.glocks,
        requests: counters.requests,
        hits: counters.hits,
        demotions: counters.demotions,
        callbacks: counters.callbacks,
    }
}
