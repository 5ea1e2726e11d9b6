//! Decodes the protobuf messages of a filesystem node's control service: its status, quotas and injected disk faults.

use dlm_core::SessionId;

use super::fields::unknown;
use crate::error::WireError;
use crate::name::Name;
use crate::node::{
    NodeCounters, NodeStatus, Policy, Quota, QuotaLimits, QuotaOwner, QuotaPage,
    STORE_DELAY_US_MAX, StoreFailure, StoreFault, WorkloadPhase,
};
use crate::wire;

/// Decodes a node's status.
///
/// # Errors
/// [`WireError::Enumeration`], or the error of an invalid name.
pub fn node_status(wire: wire::NodeStatusReply) -> Result<NodeStatus, WireError> {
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
        policy: policy(wire.policy)?,
        phase: phase(wire.phase)?,
        run: wire.run,
        counters: wire.counters.map_or_else(NodeCounters::default, counters),
        // The status does not carry a delay's length. An unknown fault from a newer node decodes as no fault.
        store_fault: store_fault(wire.store_fault, 0).unwrap_or(StoreFault::None),
    })
}

/// Decodes the policy by which a node handles the two locks of a direct I/O whose buffer is a mapped file.
///
/// # Errors
/// [`WireError::Enumeration`].
pub fn policy(value: i32) -> Result<Policy, WireError> {
    use wire::WorkloadPolicy as Wire;
    match Wire::try_from(value) {
        Ok(Wire::Block) => Ok(Policy::Block),
        Ok(Wire::Nofault) => Ok(Policy::Nofault),
        Ok(Wire::TryCycle) => Ok(Policy::TryCycle),
        Ok(Wire::Ordered) => Ok(Policy::Ordered),
        Ok(Wire::Unspecified) | Err(_) => Err(unknown("policy", value)),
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
pub fn store_failure(wire: wire::FailStoreRequest) -> Result<StoreFailure, WireError> {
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
        Ok(Wire::Unspecified) | Err(_) => Err(unknown("fault of a store", value)),
    }
}

fn counters(wire: wire::NodeCounters) -> NodeCounters {
    NodeCounters {
        lock_messages: wire.lock_messages,
        faults: wire.faults,
        page_fills: wire.page_fills,
        page_write_backs: wire.page_write_backs,
        invalidations: wire.invalidations,
        io_errors: wire.io_errors,
        glock_requests: wire.glock_requests,
        glock_hits: wire.glock_hits,
        demotions: wire.demotions,
    }
}

/// Decodes a page of a node's quotas.
#[must_use]
pub fn quotas(wire: wire::QuotasReply) -> QuotaPage {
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
#[must_use]
pub const fn quota_limits(wire: &wire::SetQuotaRequest) -> (QuotaOwner, QuotaLimits) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render;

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
        };
        assert_eq!(node_status(render::node_status(status.clone())), Ok(status));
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
                assert_eq!(store_failure(render::store_failure(failure)), Ok(failure));
            }
        }
        let mut wire = render::store_failure(StoreFailure {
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
        assert_eq!(super::quotas(render::quotas(page.clone())), page);
        for Quota { owner, limits, .. } in quotas {
            let wire = render::quota_limits(owner, limits);
            assert_eq!(quota_limits(&wire), (owner, limits));
        }
    }
}
