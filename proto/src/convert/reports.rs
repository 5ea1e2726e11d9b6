//! Decodes what client sessions report for inspection tools, and the servers' replies that forward these reports. A
//! session reports its glocks (cluster locks that a client caches), the tasks that hold or wait for them, and its cache
//! counters.

use dlm_core::deadlock::{GlockReport, HolderReport};
use dlm_core::{LockspaceId, Owner, SessionId};

use super::fields::repeated;
use super::{mode, mode_or_none, resource_name, role};
use crate::caches::{Cache, CacheCounters, Caches, SessionCache};
use crate::error::WireError;
use crate::glocks::{Glock, GlockHolder, GlocksPage, GlocksQuery, GlocksReport, ObjectLines};
use crate::holders::{HoldersReport, QueryId};
use crate::internal::details::{Details, FilePath, Process, ProcessKind, Program};
use crate::limits::{CACHES_PER_REPORT_MAX, GLOCKS_PER_PAGE_MAX, REPORT_ENTRIES_MAX, path_entries};
use crate::name::Name;
use crate::wire;

/// Decodes a page of a glock dump.
///
/// # Errors
/// The same errors as for a session's report of its glocks.
pub fn glocks_page(page: wire::GlocksPage) -> Result<GlocksPage, WireError> {
    Ok(GlocksPage {
        lockspace: page.lockspace,
        session: SessionId(page.session),
        session_name: page.session_name,
        glocks: glocks(page.glocks)?,
        silent: page.silent,
    })
}

pub(super) fn glocks_query(wire: &wire::GlocksQuery) -> Result<GlocksQuery, WireError> {
    Ok(GlocksQuery {
        query: QueryId(wire.query),
        lockspace: LockspaceId(wire.lockspace),
        after: match &wire.after[..] {
            [] => None,
            after => Some(resource_name(after)?),
        },
        caches: wire.caches,
    })
}

pub(super) fn glocks_report(wire: wire::GlocksReport) -> Result<GlocksReport, WireError> {
    Ok(GlocksReport {
        query: QueryId(wire.query),
        glocks: glocks(wire.glocks)?,
        more: wire.more,
        caches: caches(wire.caches)?,
    })
}

fn glocks(wire: Vec<wire::Glock>) -> Result<Vec<Glock>, WireError> {
    let count = wire.iter().map(|glock| 1 + glock.holders.len()).sum();
    if count > GLOCKS_PER_PAGE_MAX {
        return Err(WireError::GlocksTooMany { count });
    }
    wire.into_iter().map(glock).collect()
}

fn glock(wire: wire::Glock) -> Result<Glock, WireError> {
    Ok(Glock {
        name: resource_name(&wire.name)?,
        state: mode(wire.state)?,
        target: mode(wire.target)?,
        demanded: mode_or_none(wire.demanded)?,
        demanded_us: wire.demanded_us,
        flags: wire.flags,
        references: wire.references,
        hold_ms: wire.hold_ms,
        holders: repeated(wire.holders, holder)?,
        holders_left_out: wire.holders_left_out,
        object: ObjectLines::lossy(&wire.object),
    })
}

fn holder(wire: wire::GlockHolder) -> Result<GlockHolder, WireError> {
    let task = (!wire.task.is_empty()).then_some(wire.task);
    Ok(GlockHolder {
        state: mode(wire.state)?,
        flags: wire.flags,
        granted: wire.granted,
        owner: Owner(wire.owner),
        task: task.map(Name::new).transpose()?,
        age_us: wire.age_us,
    })
}

pub(super) fn holders_report(wire: wire::HoldersReport) -> Result<HoldersReport, WireError> {
    let holders: usize = wire.glocks.iter().map(|glock| glock.holders.len()).sum();
    let paths: usize = wire.paths.iter().map(|it| path_entries(&it.path)).sum();
    let described = wire.tasks.len() + wire.programs.len() + wire.processes.len() + paths;
    let count = wire.glocks.len() + holders + described;
    if count > REPORT_ENTRIES_MAX {
        return Err(WireError::ReportTooLong { count });
    }
    let task = |task: wire::TaskName| Ok((Owner(task.owner), Name::new(task.name)?));
    let name_or_none = |name: String| (!name.is_empty()).then(|| Name::new(name)).transpose();
    let path = |it: &wire::FilePath| (it.inode, FilePath::lossy(&it.path));
    Ok(HoldersReport {
        query: QueryId(wire.query),
        tasks: repeated(wire.tasks, task)?,
        glocks: repeated(wire.glocks, glock_holders)?,
        details: Box::new(Details {
            host: name_or_none(wire.host)?,
            machine: name_or_none(wire.machine)?,
            programs: wire
                .programs
                .into_iter()
                .map(program)
                .collect::<Result<_, _>>()?,
            processes: wire.processes.iter().map(process).collect(),
            paths: wire.paths.iter().map(path).collect(),
        }),
    })
}

fn program(wire: wire::LockProgram) -> Result<(Owner, Program), WireError> {
    let (name, thread) = (Name::new(wire.name)?, wire.thread);
    Ok((Owner(wire.owner), Program { name, thread }))
}

fn process(wire: &wire::LockProcess) -> (u32, Process) {
    let kind = match wire.kind() {
        wire::ProcessKind::Unspecified => ProcessKind::Other,
        wire::ProcessKind::Single => ProcessKind::Single,
        wire::ProcessKind::Dlm => ProcessKind::Dlm,
    };
    let child = wire.child;
    (wire.id, Process { kind, child })
}

fn glock_holders(wire: wire::GlockHolders) -> Result<GlockReport, WireError> {
    Ok(GlockReport {
        lockspace: LockspaceId(wire.lockspace),
        name: resource_name(&wire.name)?,
        holders: repeated(wire.holders, local_holder)?,
    })
}

fn local_holder(wire: wire::LocalHolder) -> Result<HolderReport, WireError> {
    Ok(HolderReport {
        serial: wire.serial,
        owner: Owner(wire.owner),
        mode: mode(wire.mode)?,
        granted: wire.granted,
        role: role(wire.role)?,
        pins: wire.pins,
        age_us: wire.age_us,
    })
}

/// Decodes the cache statistics of a cluster.
#[must_use]
pub fn caches_reply(wire: wire::CachesReply) -> Caches {
    let caches = wire.caches.into_iter().map(|one| SessionCache {
        session: SessionId(one.session),
        session_name: one.session_name,
        lockspace: one.lockspace,
        counters: counters(one.counters),
    });
    let silent = wire.silent.into_iter();
    Caches {
        caches: caches.collect(),
        silent: silent
            .map(|one| (SessionId(one.session), one.name))
            .collect(),
    }
}

pub(super) fn caches(wire: Vec<wire::Cache>) -> Result<Vec<Cache>, WireError> {
    let count = wire.len();
    if count > CACHES_PER_REPORT_MAX {
        return Err(WireError::CachesTooMany { count });
    }
    let caches = wire.into_iter().map(|one| Cache {
        lockspace: LockspaceId(one.lockspace),
        counters: counters(one.counters),
    });
    Ok(caches.collect())
}

fn counters(wire: Option<wire::CacheCounters>) -> CacheCounters {
    let wire = wire.unwrap_or_default();
    CacheCounters {
        glocks: wire.glocks,
        requests: wire.requests,
        hits: wire.hits,
        demotions: wire.demotions,
        callbacks: wire.callbacks,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render;

    #[test]
    fn caches_round_trip() {
        let all = Caches {
            caches: vec![SessionCache {
                session: SessionId(3),
                session_name: "node1".into(),
                lockspace: "volume".into(),
                counters: CacheCounters {
                    glocks: 1,
                    requests: 2,
                    hits: 3,
                    demotions: 4,
                    callbacks: 5,
                },
            }],
            silent: vec![(SessionId(4), "node2".into())],
        };
        assert_eq!(caches_reply(render::caches_reply(all.clone())), all);
    }

    #[test]
    fn a_report_with_too_many_paths_is_truncated_to_fit_a_frame() {
        for bytes in [1, 63, 64, 1000] {
            let path = FilePath::lossy(&"x".repeat(bytes));
            let mut frame = crate::link::ToServerFrame::default();
            let paths = &mut frame.holders.insert(HoldersReport::default()).details.paths;
            paths.extend((0..=REPORT_ENTRIES_MAX as u64).map(|at| (!at, path.clone())));
            let mut wire = render::to_server_frame(frame).holders.unwrap();
            assert!(prost::Message::encoded_len(&wire) <= 100 * REPORT_ENTRIES_MAX);
            assert!(holders_report(wire.clone()).is_ok());
            wire.paths.push(wire.paths[0].clone());
            assert!(holders_report(wire).is_err());
        }
    }

    #[test]
    fn a_report_with_too_many_caches_is_refused() {
        let many = |count| vec![wire::Cache::default(); count];
        assert!(caches(many(CACHES_PER_REPORT_MAX)).is_ok());
        let count = CACHES_PER_REPORT_MAX + 1;
        assert_eq!(caches(many(count)), Err(WireError::CachesTooMany { count }));
    }
}
