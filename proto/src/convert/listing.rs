//! Decodes the list of lockspaces, and a server's history of lock events.

use dlm_core::{Epoch, LockId, LockspaceId, Owner, ServerId, SessionId};
use dlm_core::{Status, Token};

use super::fields::{slot_id, unknown};
use super::{lockspace_options, mode_or_none, resource_name, status};
use crate::error::WireError;
use crate::events::{Event, EventKind, History};
use crate::listing::LockspaceListing;
use crate::wire;

/// Decodes the list of lockspaces.
///
/// # Errors
/// [`WireError::LockspaceOptions`].
pub fn lockspaces(reply: wire::LockspacesReply) -> Result<Vec<LockspaceListing>, WireError> {
    reply.lockspaces.into_iter().map(lockspace).collect()
}

fn lockspace(wire: wire::Lockspace) -> Result<LockspaceListing, WireError> {
    let sessions = wire.sessions.into_iter();
    Ok(LockspaceListing {
        name: wire.name,
        id: LockspaceId(wire.id),
        options: lockspace_options(wire.options.unwrap_or_default())?,
        sessions: sessions
            .map(|session| (SessionId(session.session), session.name))
            .collect(),
        resources: wire.resources,
        locks: wire.locks,
        waiting: wire.waiting,
        orphans: wire.orphans,
    })
}

/// Decodes events. Skips those of an unknown kind, which come from a newer server.
///
/// # Errors
/// [`WireError::ResourceNameLength`], [`WireError::Slot`] or [`WireError::Enumeration`].
pub fn events(events: Vec<wire::Event>) -> Result<Vec<Event>, WireError> {
    let known = events.into_iter().filter_map(|wire| {
        let kind = event_kind(wire.kind).ok()?;
        Some(event(kind, wire))
    });
    known.collect()
}

/// Decodes a resource's recent events.
///
/// # Errors
/// As [`events`].
pub fn history(wire: wire::HistoryReply) -> Result<History, WireError> {
    Ok(History {
        events: events(wire.events)?,
        server: ServerId(wire.server),
        slot: slot_id(wire.slot)?,
        epoch: Epoch(wire.epoch),
        dropped: wire.dropped,
        resources: wire.resources,
        forgotten: wire.forgotten,
    })
}

/// Decodes an event's kind.
///
/// # Errors
/// [`WireError::Enumeration`], for "unspecified" too.
pub fn event_kind(value: i32) -> Result<EventKind, WireError> {
    use wire::EventKind as Wire;
    Ok(match Wire::try_from(value) {
        Ok(Wire::Waits) => EventKind::Waits,
        Ok(Wire::Granted) => EventKind::Granted,
        Ok(Wire::Converted) => EventKind::Converted,
        Ok(Wire::Demoted) => EventKind::Demoted,
        Ok(Wire::Callback) => EventKind::Callback,
        Ok(Wire::Released) => EventKind::Released,
        Ok(Wire::Cancelled) => EventKind::Cancelled,
        Ok(Wire::Denied) => EventKind::Denied,
        Ok(Wire::Recovered) => EventKind::Recovered,
        Ok(Wire::Moved) => EventKind::Moved,
        Ok(Wire::Unspecified) | Err(_) => return Err(unknown("kind of event", value)),
    })
}

fn event(kind: EventKind, wire: wire::Event) -> Result<Event, WireError> {
    let by = (wire.by != 0).then_some((SessionId(wire.by), wire.by_name));
    Ok(Event {
        server: ServerId(wire.server),
        sequence: wire.sequence,
        at_us: wire.at_us,
        age_us: wire.age_us,
        kind,
        lockspace: wire.lockspace,
        name: resource_name(&wire.name)?,
        session: SessionId(wire.session),
        session_name: wire.session_name,
        lock: LockId(wire.lock),
        owner: Owner(wire.owner),
        had: mode_or_none(wire.had)?,
        mode: mode_or_none(wire.mode)?,
        token: Token(wire.token),
        waited_us: wire.waited_us,
        held_us: wire.held_us,
        status: status_or_none(wire.status, wire.refusal)?,
        by,
        ended: wire.ended,
        slot: slot_id(wire.slot)?,
        epoch: Epoch(wire.epoch),
    })
}

fn status_or_none(value: i32, refusal: i32) -> Result<Option<Status>, WireError> {
    match value {
        0 => Ok(None),
        value => status(value, refusal).map(Some),
    }
}

#[cfg(test)]
mod tests {
    use dlm_core::{Mode, Refusal, ResourceName, SlotId};

    use super::*;
    use crate::render;

    fn denied() -> Event {
        Event {
            server: ServerId(2),
            sequence: 7,
            at_us: 1_000_000,
            age_us: 40,
            kind: EventKind::Denied,
            lockspace: "volume".into(),
            name: ResourceName::new(b"\0binary").expect("a name"),
            session: SessionId(3),
            session_name: "node1".into(),
            lock: LockId(9),
            owner: Owner(4),
            had: Some(Mode::Pr),
            mode: Some(Mode::Ex),
            token: Token(77),
            waited_us: Some(0),
            held_us: None,
            status: Some(Status::Refused(Refusal::Busy)),
            by: Some((SessionId(4), "node2".into())),
            ended: true,
            slot: SlotId::new(255).expect("a slot"),
            epoch: Epoch(6),
        }
    }

    #[test]
    fn every_kind_round_trips() {
        let all = EventKind::ALL.map(|kind| Event { kind, ..denied() });
        let wire = all.iter().cloned().map(render::event).collect();
        assert_eq!(events(wire), Ok(all.to_vec()));
        let plain = Event {
            status: None,
            by: None,
            waited_us: None,
            held_us: Some(1),
            had: None,
            ..denied()
        };
        assert_eq!(events(vec![render::event(plain.clone())]), Ok(vec![plain]));
    }

    #[test]
    fn events_of_unknown_kinds_are_skipped() {
        let newer = wire::Event {
            kind: 99,
            ..render::event(denied())
        };
        let events = events(vec![newer, render::event(denied())]);
        assert_eq!(events, Ok(vec![denied()]));
    }

    #[test]
    fn invalid_fields_are_refused() {
        let slot = wire::Event {
            slot: 256,
            ..render::event(denied())
        };
        assert_eq!(events(vec![slot]), Err(WireError::Slot { number: 256 }));
        let name = wire::Event {
            name: vec![0; 65].into(),
            ..render::event(denied())
        };
        let bytes = 65;
        assert_eq!(
            events(vec![name]),
            Err(WireError::ResourceNameLength { bytes })
        );
    }

    #[test]
    fn a_history_round_trips() {
        let all = History {
            events: vec![denied()],
            server: ServerId(2),
            slot: SlotId::new(255).expect("a slot"),
            epoch: Epoch(6),
            dropped: 3,
            resources: 5,
            forgotten: 8,
        };
        assert_eq!(history(render::history(all.clone())), Ok(all));
    }
}
