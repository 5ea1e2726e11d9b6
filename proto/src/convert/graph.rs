//! Decodes a server's part of the lock graph (who holds and who waits), and a reply's *coverage*: the slots that were
//! read, and the servers that did not reply. Resources are hashed into 256 slots, each of which one server masters.

use dlm_core::deadlock::{LockView, ResourceView};
use dlm_core::{Epoch, LockId, LockspaceId, Owner, RequestFlags, ServerId, SessionId, Tick};

use super::fields::{repeated, slot_id};
use super::{mode_or_none, queue, resource_name};
use crate::coverage::{Coverage, Unreachable};
use crate::error::WireError;
use crate::wire;

/// Decodes a reply's resources, each with its slot's epoch. Ages are subtracted from the receiver's `now`, so the
/// clocks of two servers are never compared.
///
/// # Errors
/// [`WireError::ResourceNameLength`] or [`WireError::Enumeration`].
pub fn graph_resources(
    now: Tick,
    resources: Vec<wire::GraphResource>,
) -> Result<Vec<(Epoch, ResourceView)>, WireError> {
    repeated(resources, |one| resource(now, one))
}

fn resource(now: Tick, wire: wire::GraphResource) -> Result<(Epoch, ResourceView), WireError> {
    let resource = ResourceView {
        lockspace: LockspaceId(wire.lockspace_id),
        name: resource_name(&wire.name)?,
        locks: repeated(wire.locks, |one| lock(now, &one))?,
    };
    Ok((Epoch(wire.epoch), resource))
}

fn lock(now: Tick, wire: &wire::GraphLock) -> Result<LockView, WireError> {
    Ok(LockView {
        session: SessionId(wire.session),
        lock: LockId(wire.lock),
        owner: Owner(wire.owner),
        queue: queue(wire.queue)?,
        granted: mode_or_none(wire.granted)?,
        requested: mode_or_none(wire.requested)?,
        since: Tick(now.0.saturating_sub(wire.age_us)),
        serial: wire.serial,
        flags: RequestFlags::from_bits_retain(wire.flags),
    })
}

/// Decodes a coverage. An absent field decodes as no slots, so a peer that omits it adds nothing to a merged reply.
/// Clients use `glockwork_views::Coverage::read`, which counts an absent field as all slots.
///
/// # Errors
/// [`WireError::Slot`].
pub fn coverage(wire: Option<wire::Coverage>) -> Result<Coverage, WireError> {
    let wire = wire.unwrap_or_default();
    let unreachable = wire.unreachable.into_iter().map(|one| {
        let endpoint = Some(one.endpoint).filter(|endpoint| !endpoint.is_empty());
        let why = one.why;
        (ServerId(one.server), Unreachable { endpoint, why })
    });
    Ok(Coverage {
        slots: repeated(wire.slots, slot_id)?,
        unreachable: unreachable.collect(),
    })
}

#[cfg(test)]
mod tests {
    use dlm_core::SlotId;

    use super::*;
    use crate::render;

    #[test]
    fn coverage_round_trips_and_is_whole_only_with_all_slots() {
        let mut whole = Coverage::of(SlotId::all());
        assert!(whole.is_whole());
        let mut half = Coverage::of(SlotId::all().take(128));
        assert!(!half.is_whole());
        let down = Unreachable {
            endpoint: None,
            why: "it is down".into(),
        };
        half.unreachable.insert(ServerId(3), down);
        let late = Unreachable {
            endpoint: Some("there:1".into()),
            why: "it did not answer".into(),
        };
        half.unreachable.insert(ServerId(2), late);
        assert_eq!(
            coverage(Some(render::coverage(half.clone()))),
            Ok(half.clone())
        );
        whole.merge(half);
        assert!(!whole.is_whole(), "a server that was asked is missing");
        assert_eq!(coverage(None), Ok(Coverage::default()));
        let bad = wire::Coverage {
            slots: vec![256],
            ..wire::Coverage::default()
        };
        assert_eq!(coverage(Some(bad)), Err(WireError::Slot { number: 256 }));
    }
}
