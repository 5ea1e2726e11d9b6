//! Selects the lock events that a client of `Inspect.Watch` asked for.

use std::collections::BTreeSet;

use glockwork_proto::{WireError, convert, wire};
use glockwork_views::events::{Event, EventKind, object};
use glockwork_views::pattern::fits_object;

/// The conditions of a [`wire::WatchRequest`] that events must match.
#[derive(Debug)]
pub(super) struct Filter {
    lockspace: Option<String>,
    resource: Option<String>,
    session: Option<String>,
    kinds: BTreeSet<EventKind>,
}

impl Filter {
    /// Parses a request, in which an empty field selects everything. Fails if an event kind is unknown.
    pub(super) fn read(request: &wire::WatchRequest) -> Result<Self, WireError> {
        let given = |text: &String| (!text.is_empty()).then(|| text.clone());
        let kinds = request.kinds.iter();
        Ok(Self {
            lockspace: given(&request.lockspace),
            resource: given(&request.resource),
            session: given(&request.session),
            kinds: kinds
                .map(|&kind| convert::event_kind(kind))
                .collect::<Result<_, _>>()?,
        })
    }

    /// Returns whether the event matches. Events of a whole slot (a shard of the lock table), such as its move to
    /// another server, match only if no lockspace, resource or session is selected.
    pub(super) fn passes(&self, event: &Event) -> bool {
        if !self.kinds.is_empty() && !self.kinds.contains(&event.kind) {
            return false;
        }
        if event.kind.is_of_slot() {
            let narrow = (&self.lockspace, &self.session, self.resource.is_some());
            return narrow == (&None, &None, false);
        }
        let is_like =
            |pattern: &String| object(event).is_some_and(|object| fits_object(pattern, &object));
        let of = |session: &String| {
            *session == event.session_name || *session == event.session.0.to_string()
        };
        self.lockspace
            .as_ref()
            .is_none_or(|only| *only == event.lockspace)
            && self.session.as_ref().is_none_or(of)
            && self.resource.as_ref().is_none_or(is_like)
    }
}

#[cfg(test)]
mod tests {
    use glockwork_proto::render;

    use super::*;

    fn event(kind: EventKind) -> Event {
        let event = wire::Event {
            kind: render::event_kind(kind).into(),
            lockspace: "jobs".into(),
            name: "night\x01".into(),
            session: 7,
            session_name: "backup".into(),
            ..wire::Event::default()
        };
        convert::events(vec![event]).expect("valid").remove(0)
    }

    #[test]
    fn only_matching_events_pass() {
        let all = wire::WatchRequest::default;
        let request = |lockspace: &str, resource: &str, session: &str| wire::WatchRequest {
            lockspace: lockspace.into(),
            resource: resource.into(),
            session: session.into(),
            ..all()
        };
        for (request, lock, slot) in [
            (all(), true, true),
            (request("jobs", "", ""), true, false),
            (request("others", "", ""), false, false),
            (request("", "night*", "backup"), true, false),
            (request("", "night\\x0?", "7"), true, false),
            (request("", "night", ""), false, false),
            (request("", "", "back"), false, false),
        ] {
            let filter = Filter::read(&request).expect("a valid request");
            assert_eq!(
                filter.passes(&event(EventKind::Granted)),
                lock,
                "{request:?}"
            );
            assert_eq!(filter.passes(&event(EventKind::Moved)), slot, "{request:?}");
        }
        let kinds = vec![wire::EventKind::Waits.into(), wire::EventKind::Moved.into()];
        let filter = Filter::read(&wire::WatchRequest { kinds, ..all() }).expect("kinds");
        assert!(filter.passes(&event(EventKind::Waits)));
        assert!(filter.passes(&event(EventKind::Moved)));
        assert!(!filter.passes(&event(EventKind::Granted)));
        let kinds = vec![99];
        assert!(Filter::read(&wire::WatchRequest { kinds, ..all() }).is_err());
    }
}
