//! Encodes a node's status and quotas, and requests to a node.

use crate::node::{
    NodeStatus, Policy, QuotaLimits, QuotaOwner, QuotaPage, StoreFailure, StoreFault, WorkloadPhase,
};
use crate::wire;

#[must_use]
pub fn node_status(status: NodeStatus) -> wire::NodeStatusReply {
    let counters = status.counters;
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
        policy: policy(status.policy).into(),
        phase: phase(status.phase).into(),
        run: status.run,
        counters: Some(wire::NodeCounters {
            lock_messages: counters.lock_messages,
            faults: counters.faults,
            page_fills: counters.page_fills,
            page_write_backs: counters.page_write_backs,
            invalidations: counters.invalidations,
            io_errors: counters.io_errors,
            glock_requests: counters.glock_requests,
            glock_hits: counters.glock_hits,
            demotions: counters.demotions,
        }),
        store_fault: store_fault(status.store_fault).0,
    }
}

pub(super) const fn policy(policy: Policy) -> wire::WorkloadPolicy {
    match policy {
        Policy::Block => wire::WorkloadPolicy::Block,
        Policy::Nofault => wire::WorkloadPolicy::Nofault,
        Policy::TryCycle => wire::WorkloadPolicy::TryCycle,
        Policy::Ordered => wire::WorkloadPolicy::Ordered,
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
#[must_use]
pub fn store_failure(failure: StoreFailure) -> wire::FailStoreRequest {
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
#[must_use]
pub fn quotas((quotas, next): QuotaPage) -> wire::QuotasReply {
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
#[must_use]
pub const fn quota_limits(of: QuotaOwner, limits: QuotaLimits) -> wire::SetQuotaRequest {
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
