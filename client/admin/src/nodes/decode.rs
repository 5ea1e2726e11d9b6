//! Decodes the protobuf messages of a filesystem node's control service: its status, quotas, injected disk faults and
//! *workloads*, the I/O stress tests that `dlm workload` runs. A workload's result has counts and latencies (`Tally`),
//! and the expected contents of the written pages (`WorkloadLedger`).

use dlm_core::SessionId;
use glockwork_proto::convert::{required, unknown};
use glockwork_proto::wire::{self, workload_report};
use glockwork_proto::{Name, WireError};

use super::{
    Errors, Group, IoEvent, LEDGER_PAGES_MAX, Latencies, Legal, NodeStatus, PART_PAGES_MAX, Policy,
    Quota, QuotaLimits, QuotaOwner, QuotaPage, Report, STORE_DELAY_US_MAX, StoreFailure,
    StoreFault, Tally, WORKLOAD_FILES_MAX, WORKLOAD_NODES_MAX, WORKLOAD_PAGES_MAX,
    WORKLOAD_TASKS_MAX, Witnessed, Workload, WorkloadLedger, WorkloadPhase, WorkloadResult,
};

/// Decodes a node's status.
///
/// # Errors
/// [`WireError::Enumeration`], or the error of an invalid name.
pub(super) fn node_status(wire: wire::NodeStatusReply) -> Result<NodeStatus, WireError> {
    Ok(NodeStatus {
        name: Name::new(wire.name)?,
        version: wire.version,
        incarnation: wire.incarnation,
        uptime_us: wire.uptime_us,
        session: SessionId(wire.session),
        lease_left_us: wire.lease_left_us,
        lockspace: Name::new(wire.lockspace)?,
        volume: wire.volume,
        bytes_total: wire.bytes_total,
        bytes_free: wire.bytes_free,
        policy: policy(wire.policy, &wire.other_policy)?,
        phase: phase(wire.phase)?,
        run: wire.run,
        counters: wire.counters.unwrap_or_default(),
        // The status does not carry a delay's length. An unknown fault from a newer node decodes as no fault.
        store_fault: store_fault(wire.store_fault, 0).unwrap_or(StoreFault::None),
        settings: wire
            .settings
            .into_iter()
            .map(|it| (it.name, it.value))
            .collect(),
    })
}

/// Decodes the policy by which a node handles the two locks of a direct I/O whose buffer is a mapped file.
///
/// # Errors
/// [`WireError::Enumeration`], [`WireError::Setting`].
pub(super) fn policy(value: i32, other: &str) -> Result<Policy, WireError> {
    if !other.is_empty() {
        return named("policy", other);
    }
    let has_value = |&policy: &Policy| value != 0 && super::encode::policy(policy).0 == value;
    let found = Policy::ALL.into_iter().find(has_value);
    found.ok_or_else(|| unknown("policy", value))
}

fn named<T: std::str::FromStr>(what: &'static str, name: &str) -> Result<T, WireError> {
    name.parse().map_err(|_| WireError::Setting {
        what,
        name: name.chars().take(64).collect(),
    })
}

/// Decodes the event of a trap. `None` removes the trap.
///
/// # Errors
/// [`WireError::Enumeration`].
pub(super) fn io_event(value: i32) -> Result<Option<IoEvent>, WireError> {
    use wire::WorkloadEvent as Wire;
    match Wire::try_from(value).map_err(|_| unknown("event", value))? {
        Wire::Unspecified => Ok(None),
        Wire::LockCycle => Ok(Some(IoEvent::LockCycle)),
        Wire::Retry => Ok(Some(IoEvent::Retry)),
    }
}

fn phase(value: i32) -> Result<WorkloadPhase, WireError> {
    use wire::WorkloadPhase as Wire;
    match Wire::try_from(value) {
        Ok(Wire::Idle) => Ok(WorkloadPhase::Idle),
        Ok(Wire::Prepared) => Ok(WorkloadPhase::Prepared),
        Ok(Wire::Running) => Ok(WorkloadPhase::Running),
        Ok(Wire::Ended) => Ok(WorkloadPhase::Ended),
        Ok(Wire::Unspecified) | Err(_) => Err(unknown("phase of a workload", value)),
    }
}

/// Decodes a request to inject a fault into a node's storage.
///
/// # Errors
/// [`WireError::Enumeration`], [`WireError::StoreDelay`].
pub(super) fn store_failure(wire: wire::FailStoreRequest) -> Result<StoreFailure, WireError> {
    Ok(StoreFailure {
        fault: store_fault(wire.fault, wire.delay_us)?,
        for_us: wire.for_us,
    })
}

fn store_fault(value: i32, us: u64) -> Result<StoreFault, WireError> {
    use wire::StoreFault as Wire;
    match Wire::try_from(value) {
        Ok(Wire::None) => Ok(StoreFault::None),
        Ok(Wire::Stall) => Ok(StoreFault::Stall),
        Ok(Wire::Fail) => Ok(StoreFault::Fail),
        Ok(Wire::Delay) if us <= STORE_DELAY_US_MAX => Ok(StoreFault::Delay { us }),
        Ok(Wire::Delay) => Err(WireError::StoreDelay { us }),
        Ok(Wire::Unspecified) | Err(_) => Err(unknown("kind of storage fault", value)),
    }
}

/// Decodes a page of a node's quotas.
pub(super) fn quotas(wire: wire::QuotasReply) -> QuotaPage {
    let quotas = wire.quotas.into_iter().map(|quota| Quota {
        owner: owner(quota.id, quota.is_group),
        limits: QuotaLimits {
            bytes_max: quota.bytes_max,
            bytes_warn: quota.bytes_warn,
        },
        bytes: quota.bytes,
    });
    (quotas.collect(), wire.next)
}

/// Decodes a request to set a user's or group's limits.
pub(super) const fn quota_limits(wire: &wire::SetQuotaRequest) -> (QuotaOwner, QuotaLimits) {
    let limits = QuotaLimits {
        bytes_max: wire.bytes_max,
        bytes_warn: wire.bytes_warn,
    };
    (owner(wire.id, wire.is_group), limits)
}

const fn owner(id: u32, is_group: bool) -> QuotaOwner {
    match is_group {
        true => QuotaOwner::Group(id),
        false => QuotaOwner::User(id),
    }
}

/// Decodes a node's workload, and checks its limits.
///
/// # Errors
/// [`WireError::Enumeration`], [`WireError::WorkloadShape`].
pub(super) fn workload(wire: &wire::Workload) -> Result<Workload, WireError> {
    use wire::WorkloadGroup as Wire;
    let group = match Wire::try_from(wire.group) {
        Ok(Wire::Cross) => Group::Cross,
        Ok(Wire::SameFile) => Group::SameFile,
        Ok(Wire::Counters) => Group::Counters,
        Ok(Wire::Mixed) => Group::Mixed,
        Ok(Wire::Append) => Group::Append,
        Ok(Wire::Spool) => Group::Spool,
        Ok(Wire::Tree) => Group::Tree,
        Ok(Wire::Unlinked) => Group::Unlinked,
        Ok(Wire::Everything) => Group::Everything,
        Ok(Wire::Ring) => Group::Ring,
        Ok(Wire::Unspecified) | Err(_) => return Err(unknown("workload", wire.group)),
    };
    let nodes = within("nodes", wire.nodes, 1, WORKLOAD_NODES_MAX)?;
    let io_pages = within("pages in one I/O", wire.io_pages, 1, WORKLOAD_PAGES_MAX)?;
    // The default matches senders that do not have this field.
    let part_ios = if wire.part_ios == 0 { 2 } else { wire.part_ios };
    let part_ios_max = (PART_PAGES_MAX / io_pages).max(2);
    let mappings_max = io_pages.min(nodes.max(2) - 1);
    let rule = Some(&wire.hold_rule).filter(|it| !it.is_empty());
    let workload = Workload {
        run: wire.run,
        group,
        policy: policy(wire.policy, &wire.other_policy)?,
        nodes,
        index: within("index", wire.index, 0, nodes - 1)?,
        tasks: within("tasks", wire.tasks, 1, WORKLOAD_TASKS_MAX)?,
        files: within("files", wire.files, 2, WORKLOAD_FILES_MAX)?,
        io_pages,
        part_ios: within("I/Os in a task's part of a file", part_ios, 2, part_ios_max)?,
        seed: wire.seed,
        reads_percent: within("per cent of reads", wire.reads_percent, 0, 100)? as u8,
        length_us: wire.length_us,
        mappings: within("mappings", wire.mappings.max(1), 1, mappings_max)?,
        hold_rule: rule.map(|it| named("hold rule", it)).transpose()?,
    };
    let pages = workload.part_ios * workload.tasks * workload.files * workload.io_pages;
    if pages > LEDGER_PAGES_MAX {
        return Err(WireError::WorkloadShape {
            what: "pages of a node's tasks",
            value: pages as u64,
            min: 4,
            max: LEDGER_PAGES_MAX as u64,
        });
    }
    Ok(workload)
}

fn within(what: &'static str, value: u32, min: usize, max: usize) -> Result<usize, WireError> {
    match value as usize {
        value if (min..=max).contains(&value) => Ok(value),
        _ => Err(WireError::WorkloadShape {
            what,
            value: value.into(),
            min: min as u64,
            max: max as u64,
        }),
    }
}

/// Decodes a node's progress report or final result.
///
/// # Errors
/// [`WireError::Missing`], [`WireError::Latencies`], [`WireError::Ledger`].
pub(super) fn workload_report(wire: wire::WorkloadReport) -> Result<Report, WireError> {
    match required("a report", wire.report)? {
        workload_report::Report::Progress(progress) => Ok(Report::Progress(progress)),
        workload_report::Report::Result(result) => {
            let witness = result.witness.unwrap_or_default();
            Ok(Report::Ended(Box::new(WorkloadResult {
                tally: tally(required("a tally", result.tally)?)?,
                ledgers: ledgers(result.ledgers)?,
                stall_us: result.stall_us,
                stall_at_us: result.stall_at_us,
                witness: Witnessed {
                    grants: witness.grants,
                    violations: workload_errors(witness.violations),
                    stall_us: witness.stall_us,
                },
            })))
        }
    }
}

/// Decodes an error count with its first few messages. An absent field means no errors.
pub(super) fn workload_errors(wire: Option<wire::WorkloadErrors>) -> Errors {
    let wire = wire.unwrap_or_default();
    Errors {
        count: wire.count,
        first: wire.first,
    }
}

/// Decodes the expected contents of the pages that each task wrote.
///
/// # Errors
/// [`WireError::Ledger`] if a node or task index is out of range, a page's sequence numbers are inconsistent, or there
/// are too many pages.
pub(super) fn ledgers(wire: Vec<wire::WorkloadLedger>) -> Result<Vec<WorkloadLedger>, WireError> {
    let mut pages = 0;
    let mut one = |wire: wire::WorkloadLedger| {
        let (node, task) = (wire.node, wire.task);
        let invalid = || WireError::Ledger { node, task };
        if node as usize >= WORKLOAD_NODES_MAX || task as usize >= WORKLOAD_TASKS_MAX {
            return Err(invalid());
        }
        let mut files = Vec::with_capacity(wire.files.len());
        for file in wire.files {
            pages += file.certain.len();
            let pairs = file.certain.iter().zip(&file.attempted);
            let is_consistent = file.certain.len() == file.attempted.len()
                && pages <= LEDGER_PAGES_MAX * WORKLOAD_NODES_MAX
                && pairs
                    .clone()
                    .all(|(certain, attempted)| certain <= attempted);
            if !is_consistent {
                return Err(invalid());
            }
            let legal = pairs.map(|(&certain, &attempted)| Legal { certain, attempted });
            files.push(legal.collect());
        }
        Ok(WorkloadLedger {
            node: node as u8,
            task: task as u8,
            files,
        })
    };
    wire.into_iter().map(&mut one).collect()
}

fn tally(wire: wire::WorkloadTally) -> Result<Tally, WireError> {
    let latencies = wire.latency_us.unwrap_or_default();
    let buckets = latencies.bucket.into_iter().zip(latencies.count);
    Ok(Tally {
        ops: wire.ops,
        latency_us: Latencies::of_buckets(buckets, latencies.max)?,
        retries: wire.retries,
        trylock_failed: wire.trylock_failed,
        lock_cycles: wire.lock_cycles,
        lock_cycles_max: wire.lock_cycles_max,
        bounced: wire.bounced,
        fallbacks: wire.fallbacks,
        interrupted: wire.interrupted,
        data_errors: workload_errors(wire.data_errors),
        io_errors: workload_errors(wire.io_errors),
        lock_messages: wire.lock_messages,
        elapsed_us: wire.elapsed_us,
        retries_in_a_row: wire.retries_in_a_row,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::{NodeCounters, Progress, encode};

    #[test]
    fn a_node_status_round_trips() {
        let status = NodeStatus {
            name: Name::new("node1").unwrap(),
            version: "0.1.0".into(),
            incarnation: 7,
            uptime_us: 8,
            session: SessionId(9),
            lease_left_us: Some(0),
            lockspace: Name::new("glockwork").unwrap(),
            volume: "/dev/vdb".into(),
            bytes_total: 12,
            bytes_free: 1 << 20,
            policy: Policy::TryCycle,
            phase: WorkloadPhase::Running,
            run: 5,
            counters: NodeCounters {
                lock_messages: 1,
                faults: 2,
                page_fills: 3,
                page_write_backs: 4,
                invalidations: 5,
                io_errors: 6,
                glock_requests: 7,
                glock_hits: 8,
                demotions: 9,
            },
            store_fault: StoreFault::Stall,
            settings: [("quota".into(), "on".into())].into(),
        };
        assert_eq!(node_status(encode::node_status(status.clone())), Ok(status));
        assert!(node_status(wire::NodeStatusReply::default()).is_err());
    }

    #[test]
    fn storage_faults_round_trip_and_need_a_kind_and_a_bounded_delay() {
        for fault in [
            StoreFault::None,
            StoreFault::Stall,
            StoreFault::Fail,
            StoreFault::Delay {
                us: STORE_DELAY_US_MAX,
            },
        ] {
            for for_us in [None, Some(3)] {
                let failure = StoreFailure { fault, for_us };
                assert_eq!(store_failure(encode::store_failure(failure)), Ok(failure));
            }
        }
        let mut wire = encode::store_failure(StoreFailure {
            fault: StoreFault::Delay { us: 1 },
            for_us: None,
        });
        wire.delay_us = STORE_DELAY_US_MAX + 1;
        let error = store_failure(wire).unwrap_err().to_string();
        assert!(error.contains("a minute"), "{error}");
        assert!(store_failure(wire::FailStoreRequest::default()).is_err());
    }

    #[test]
    fn quotas_round_trip() {
        let limits = QuotaLimits {
            bytes_max: Some(0),
            bytes_warn: None,
        };
        let quotas = [(QuotaOwner::User(7), 9), (QuotaOwner::Group(u32::MAX), -9)];
        let quotas = quotas.map(|(owner, bytes)| Quota {
            owner,
            limits,
            bytes,
        });
        let page = (quotas.to_vec(), Some(u64::MAX));
        assert_eq!(super::quotas(encode::quotas(page.clone())), page);
        for Quota { owner, limits, .. } in quotas {
            let wire = encode::quota_limits(owner, limits);
            assert_eq!(quota_limits(&wire), (owner, limits));
        }
    }

    const WORKLOAD: Workload = Workload {
        run: 3,
        group: Group::Mixed,
        policy: Policy::Nofault,
        nodes: 4,
        index: 3,
        tasks: 2,
        files: 12,
        io_pages: 8,
        part_ios: 3,
        seed: 1 << 40,
        reads_percent: 100,
        length_us: 5,
        mappings: 3,
        hold_rule: Some(crate::nodes::HoldRule::Gfs2),
    };

    #[test]
    fn a_workload_round_trips() {
        for group in Group::ALL {
            for policy in Policy::ALL {
                let one = Workload {
                    group,
                    policy,
                    ..WORKLOAD
                };
                assert_eq!(workload(&encode::workload(&one)), Ok(one));
            }
        }
    }

    #[test]
    fn an_invalid_workload_is_refused_with_the_parameters_name() {
        let refused = |change: fn(&mut wire::Workload)| {
            let mut wire = encode::workload(&WORKLOAD);
            change(&mut wire);
            workload(&wire).unwrap_err().to_string()
        };
        for (change, says) in [
            ((|wire| wire.nodes = 0) as fn(&mut wire::Workload), "nodes"),
            (|wire| wire.index = 4, "index"),
            (|wire| wire.tasks = 33, "tasks"),
            (|wire| wire.files = 1, "files"),
            (|wire| wire.io_pages = 0, "pages in one I/O"),
            (|wire| wire.part_ios = 1, "part of a file"),
            (|wire| wire.part_ios = 2049, "part of a file"),
            (|wire| wire.reads_percent = 101, "reads"),
            (|wire| wire.group = 99, "workload"),
            (|wire| wire.policy = 0, "policy"),
            (|wire| wire.other_policy = "hope".into(), "policy \"hope\""),
            (|wire| wire.hold_rule = "never".into(), "hold rule"),
            (|wire| wire.mappings = 4, "mappings"),
            (
                |wire| (wire.tasks, wire.files, wire.io_pages) = (32, 256, 1024),
                "pages of a node",
            ),
        ] {
            let said = refused(change);
            assert!(said.contains(says), "{said}");
        }
    }

    #[test]
    fn a_result_round_trips_and_an_invalid_one_is_refused() {
        let legal = Legal {
            certain: 3,
            attempted: 4,
        };
        let mut tally = Tally {
            ops: 3,
            lock_cycles_max: 2,
            elapsed_us: 9,
            ..Tally::default()
        };
        tally.latency_us.record(1 << 33);
        tally.data_errors.note(|| "wrong".into());
        let result = WorkloadResult {
            tally,
            ledgers: vec![WorkloadLedger {
                node: 3,
                task: 1,
                files: vec![vec![legal], vec![Legal::default()]],
            }],
            stall_us: 6,
            stall_at_us: 7,
            witness: Witnessed {
                grants: 8,
                stall_us: 9,
                ..Witnessed::default()
            },
        };
        for report in [
            Report::Ended(Box::new(result.clone())),
            Report::Progress(Progress {
                first: 4,
                ops: vec![1, 0],
                elapsed_us: 5,
            }),
        ] {
            let wire = encode::workload_report(report.clone());
            assert_eq!(workload_report(wire), Ok(report));
        }
        assert!(workload_report(wire::WorkloadReport::default()).is_err());
        let mut wire = encode::ledgers(result.ledgers.clone());
        wire[0].files[0].certain[0] = 5;
        assert!(ledgers(wire).is_err(), "`certain` exceeds `attempted`");
        let mut wire = encode::ledgers(result.ledgers);
        wire[0].files[0].attempted.clear();
        assert!(ledgers(wire).unwrap_err().to_string().contains("node 3"));
    }
}
