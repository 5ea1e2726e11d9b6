//! Encodes the gRPC messages of a filesystem node: its status, injected storage faults, quotas and test workloads.

use glockwork_proto::wire::{self, workload_report};

use super::{
    Errors, Group, IoEvent, NodeStatus, Policy, QuotaLimits, QuotaOwner, QuotaPage, Report,
    StoreFailure, StoreFault, Tally, Workload, WorkloadLedger, WorkloadPhase, WorkloadResult,
};

pub(super) fn node_status(status: NodeStatus) -> wire::NodeStatusReply {
    let (policy, other_policy) = policy(status.policy);
    wire::NodeStatusReply {
        name: status.name.into(),
        version: status.version,
        incarnation: status.incarnation,
        uptime_us: status.uptime_us,
        session: status.session.0,
        lease_left_us: status.lease_left_us,
        lockspace: status.lockspace.into(),
        volume: status.volume,
        bytes_total: status.bytes_total,
        bytes_free: status.bytes_free,
        policy,
        other_policy,
        phase: phase(status.phase).into(),
        run: status.run,
        counters: Some(status.counters),
        store_fault: store_fault(status.store_fault).0,
        settings: status
            .settings
            .into_iter()
            .map(|(name, value)| wire::NodeSetting { name, value })
            .collect(),
    }
}

/// Encodes a policy as a value of the enumeration or, if that has none, as its name. A new policy therefore needs no
/// change of the protocol.
pub(super) fn policy(policy: Policy) -> (i32, String) {
    let value = policy.name().to_uppercase().replace('-', "_");
    match wire::WorkloadPolicy::from_str_name(&format!("WORKLOAD_POLICY_{value}")) {
        Some(value) => (value.into(), String::new()),
        None => (0, policy.name().into()),
    }
}

/// Encodes the event of a trap. `None` removes the trap.
pub(super) const fn io_event(event: Option<IoEvent>) -> wire::WorkloadEvent {
    match event {
        None => wire::WorkloadEvent::Unspecified,
        Some(IoEvent::LockCycle) => wire::WorkloadEvent::LockCycle,
        Some(IoEvent::Retry) => wire::WorkloadEvent::Retry,
    }
}

const fn phase(phase: WorkloadPhase) -> wire::WorkloadPhase {
    match phase {
        WorkloadPhase::Idle => wire::WorkloadPhase::Idle,
        WorkloadPhase::Prepared => wire::WorkloadPhase::Prepared,
        WorkloadPhase::Running => wire::WorkloadPhase::Running,
        WorkloadPhase::Ended => wire::WorkloadPhase::Ended,
    }
}

/// Encodes a request to inject a fault into a node's storage.
pub(super) fn store_failure(failure: StoreFailure) -> wire::FailStoreRequest {
    let (fault, delay_us) = store_fault(failure.fault);
    wire::FailStoreRequest {
        fault,
        delay_us,
        for_us: failure.for_us,
    }
}

fn store_fault(fault: StoreFault) -> (i32, u64) {
    let (kind, us) = match fault {
        StoreFault::None => (wire::StoreFault::None, 0),
        StoreFault::Stall => (wire::StoreFault::Stall, 0),
        StoreFault::Delay { us } => (wire::StoreFault::Delay, us),
        StoreFault::Fail => (wire::StoreFault::Fail, 0),
    };
    (kind.into(), us)
}

/// Encodes a page of a node's quotas.
pub(super) fn quotas((quotas, next): QuotaPage) -> wire::QuotasReply {
    let quotas = quotas.into_iter().map(|quota| {
        let (id, is_group) = owner(quota.owner);
        wire::Quota {
            id,
            is_group,
            bytes_max: quota.limits.bytes_max,
            bytes_warn: quota.limits.bytes_warn,
            bytes: quota.bytes,
        }
    });
    wire::QuotasReply {
        quotas: quotas.collect(),
        next,
    }
}

/// Encodes a request to set a user's or group's limits.
pub(super) const fn quota_limits(of: QuotaOwner, limits: QuotaLimits) -> wire::SetQuotaRequest {
    let (id, is_group) = owner(of);
    wire::SetQuotaRequest {
        id,
        is_group,
        bytes_max: limits.bytes_max,
        bytes_warn: limits.bytes_warn,
    }
}

const fn owner(owner: QuotaOwner) -> (u32, bool) {
    match owner {
        QuotaOwner::User(id) => (id, false),
        QuotaOwner::Group(id) => (id, true),
    }
}

pub(super) fn workload(workload: &Workload) -> wire::Workload {
    let group = match workload.group {
        Group::Cross => wire::WorkloadGroup::Cross,
        Group::SameFile => wire::WorkloadGroup::SameFile,
        Group::Counters => wire::WorkloadGroup::Counters,
        Group::Mixed => wire::WorkloadGroup::Mixed,
        Group::Append => wire::WorkloadGroup::Append,
        Group::Spool => wire::WorkloadGroup::Spool,
        Group::Tree => wire::WorkloadGroup::Tree,
        Group::Unlinked => wire::WorkloadGroup::Unlinked,
        Group::Everything => wire::WorkloadGroup::Everything,
        Group::Ring => wire::WorkloadGroup::Ring,
    };
    let (policy, other_policy) = policy(workload.policy);
    wire::Workload {
        run: workload.run,
        group: group.into(),
        policy,
        other_policy,
        nodes: workload.nodes as u32,
        index: workload.index as u32,
        tasks: workload.tasks as u32,
        files: workload.files as u32,
        io_pages: workload.io_pages as u32,
        part_ios: workload.part_ios as u32,
        seed: workload.seed,
        reads_percent: workload.reads_percent.into(),
        length_us: workload.length_us,
        mappings: workload.mappings as u32,
        hold_rule: workload.hold_rule.map_or("", |rule| rule.name()).into(),
    }
}

/// Encodes a node's progress report or final result.
pub(super) fn workload_report(report: Report) -> wire::WorkloadReport {
    let report = match report {
        Report::Progress(progress) => workload_report::Report::Progress(progress),
        Report::Ended(result) => workload_report::Report::Result(workload_result(*result)),
    };
    wire::WorkloadReport {
        report: Some(report),
    }
}

fn workload_result(result: WorkloadResult) -> wire::WorkloadResult {
    wire::WorkloadResult {
        tally: Some(tally(result.tally)),
        ledgers: ledgers(result.ledgers),
        stall_us: result.stall_us,
        stall_at_us: result.stall_at_us,
        witness: Some(wire::WorkloadWitness {
            grants: result.witness.grants,
            violations: Some(workload_errors(result.witness.violations)),
            stall_us: result.witness.stall_us,
        }),
    }
}

pub(super) fn workload_errors(errors: Errors) -> wire::WorkloadErrors {
    wire::WorkloadErrors {
        count: errors.count,
        first: errors.first,
    }
}

/// Encodes the expected contents of the pages that each task wrote.
pub(super) fn ledgers(ledgers: Vec<WorkloadLedger>) -> Vec<wire::WorkloadLedger> {
    let one = |ledger: WorkloadLedger| wire::WorkloadLedger {
        node: ledger.node.into(),
        task: ledger.task.into(),
        files: ledger
            .files
            .into_iter()
            .map(|pages| wire::LedgerFile {
                certain: pages.iter().map(|page| page.certain).collect(),
                attempted: pages.iter().map(|page| page.attempted).collect(),
            })
            .collect(),
    };
    ledgers.into_iter().map(one).collect()
}

fn tally(tally: Tally) -> wire::WorkloadTally {
    let (bucket, count) = tally.latency_us.buckets().unzip();
    wire::WorkloadTally {
        ops: tally.ops,
        latency_us: Some(wire::Latencies {
            bucket,
            count,
            max: tally.latency_us.max(),
        }),
        retries: tally.retries,
        trylock_failed: tally.trylock_failed,
        lock_cycles: tally.lock_cycles,
        lock_cycles_max: tally.lock_cycles_max,
        bounced: tally.bounced,
        fallbacks: tally.fallbacks,
        interrupted: tally.interrupted,
        data_errors: Some(workload_errors(tally.data_errors)),
        io_errors: Some(workload_errors(tally.io_errors)),
        lock_messages: tally.lock_messages,
        elapsed_us: tally.elapsed_us,
        retries_in_a_row: tally.retries_in_a_row,
    }
}
