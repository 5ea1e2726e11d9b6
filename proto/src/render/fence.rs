//! Encodes as protobuf the requests to the container fencer, which kills a dead session's container, and its replies.

use super::fields::u128_bytes;
use crate::fence::{FenceAnswer, FenceOrder, FenceOutcome};
use crate::wire;

#[must_use]
pub fn fence_order(order: &FenceOrder) -> wire::FenceRequest {
    wire::FenceRequest {
        session: order.session.0,
        name: order.name.as_str().to_owned(),
        cluster: order.cluster.map(u128_bytes),
        age_us: order.age_us,
        lease_left_us: order.lease_left_us,
    }
}

#[must_use]
pub fn fence_answer(answer: FenceAnswer) -> wire::FenceReply {
    let outcome = match answer.outcome {
        FenceOutcome::Killed => wire::FenceOutcome::Killed,
        FenceOutcome::Down => wire::FenceOutcome::Down,
        FenceOutcome::Earlier => wire::FenceOutcome::Earlier,
        FenceOutcome::Lease => wire::FenceOutcome::Lease,
    };
    wire::FenceReply {
        outcome: outcome.into(),
        containers: answer.containers,
    }
}
