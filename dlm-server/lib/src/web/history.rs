//! Renders lock events as HTML tables for the lock server's status page: the latest events of all servers, and the
//! history of one resource.

use std::collections::{BTreeMap, VecDeque};
use std::time::SystemTime;

use dlm_core::ServerId;
use glockwork_views::events::{Event, History, clock, date, object, what};
use glockwork_views::graph::Object;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

use super::data::PageError;
use super::tables::{Cell, paragraph, table};
use crate::limits::EVENTS_SHOWN_MAX;

/// An event with its time according to this host's clock.
#[derive(Clone, Debug)]
pub(super) struct Dated {
    at: SystemTime,
    event: Event,
}

impl Dated {
    /// Timestamps an event that was just received.
    pub(super) fn now(event: Event) -> Self {
        let at = date(&event, SystemTime::now());
        Self { at, event }
    }
}

/// The last events of all servers.
#[derive(Debug, Default)]
pub(super) struct Recent {
    last: VecDeque<Dated>,
    /// Each server's latest sequence number.
    read: BTreeMap<ServerId, u64>,
    /// The server that serves the page. Only its events can arrive twice, so only they are checked for duplicates.
    /// Another server's sequence numbers repeat if it restarts.
    own: Option<ServerId>,
    missed: u64,
}

impl Recent {
    pub(super) fn of(events: Vec<Event>) -> Self {
        let mut recent = Self::default();
        recent.catch_up(events);
        recent
    }

    /// Adds the events that the page's server remembers. The live event stream may deliver them too.
    pub(super) fn catch_up(&mut self, events: Vec<Event>) {
        for event in events {
            self.own = Some(event.server);
            self.push(event);
        }
    }

    /// Adds an event unless it is a duplicate.
    pub(super) fn push(&mut self, event: Event) {
        let read = self.read.entry(event.server).or_default();
        if self.own == Some(event.server) && event.sequence <= *read {
            return;
        }
        *read = event.sequence;
        self.last.push_back(Dated::now(event));
        if self.last.len() > EVENTS_SHOWN_MAX {
            self.last.pop_front();
        }
    }

    /// Counts events that were dropped before they could be read.
    pub(super) fn miss(&mut self, events: u64) {
        self.missed += events;
    }

    /// Renders the events, newest first.
    pub(super) fn html(&self) -> String {
        let events = self.last.iter().rev();
        let mut html = events_table("Recent events, newest first", events);
        if self.missed > 0 {
            let text = format!("{} events came too fast and are not shown", self.missed);
            html.push_str(&paragraph("note", &text));
        }
        html
    }
}

/// Renders a resource's history, oldest first.
pub(super) fn of_resource(object: &Object, fetched: Result<History, PageError>) -> String {
    let history = match fetched {
        Ok(history) => history,
        Err(error) => return paragraph("trouble", &error.to_string()),
    };
    let title = format!(
        "{object}: history at server {}, the master of slot {} in epoch {}",
        history.server.0,
        history.slot.number(),
        history.epoch.0
    );
    let events: Vec<Dated> = history.events.into_iter().map(Dated::now).collect();
    let mut html = events_table(&title, events.iter());
    if history.dropped > 0 {
        let text = format!("{} earlier events were discarded", history.dropped);
        html.push_str(&paragraph("note", &text));
    }
    html
}

/// Returns the relative URL of a resource's history.
pub(super) fn address(object: &Object) -> String {
    let lockspace = percent_encode(object.lockspace.as_bytes(), NON_ALPHANUMERIC);
    let name = percent_encode(object.name.as_bytes(), NON_ALPHANUMERIC);
    format!("history?lockspace={lockspace}&name={name}")
}

fn events_table<'a>(caption: &str, events: impl Iterator<Item = &'a Dated>) -> String {
    let columns = ["time (UTC)", "event", "resource", "session", "mode"];
    table(
        caption,
        columns,
        events.map(row).collect(),
        EVENTS_SHOWN_MAX,
    )
}

/// Renders an event without its fencing token, because the page is public and storage accepts a token as permission to
/// write.
fn row(dated: &Dated) -> [Cell; 5] {
    let event = &dated.event;
    let resource = match object(event) {
        None => Cell::from(format!(
            "slot {}, epoch {}",
            event.slot.number(),
            event.epoch.0
        )),
        Some(object) => Cell::Link {
            text: object.to_string(),
            address: address(&object),
        },
    };
    [
        clock(dated.at).into(),
        event.kind.name().into(),
        resource,
        event.session_name.clone().into(),
        what(event).into(),
    ]
}

#[cfg(test)]
mod tests {
    use dlm_core::{Epoch, LockId, Mode, Owner, ResourceName, SessionId, SlotId, Status, Token};
    use glockwork_views::events::EventKind;

    use super::*;

    fn event(sequence: u64, kind: EventKind) -> Event {
        Event {
            server: ServerId(1),
            sequence,
            at_us: 0,
            age_us: 0,
            kind,
            lockspace: "jobs".into(),
            name: ResourceName::new(b"a&b\xff").expect("a name"),
            session: SessionId(2),
            session_name: "<node>".into(),
            lock: LockId(3),
            owner: Owner(0),
            had: Some(Mode::Pr),
            mode: Some(Mode::Ex),
            token: Token(9),
            waited_us: Some(1500),
            held_us: None,
            status: Some(Status::TryFailed),
            by: None,
            ended: false,
            slot: SlotId::new(0).expect("a slot"),
            epoch: Epoch(1),
        }
    }

    #[test]
    fn the_newest_events_come_first_and_none_is_repeated() {
        let granted = |sequence| event(sequence, EventKind::Granted);
        let mut recent = Recent::of([1, 2].map(granted).into());
        for sequence in [2, 3] {
            recent.push(granted(sequence));
        }
        recent.catch_up([1, 2, 3, 4].map(granted).into());
        assert_eq!(recent.last.len(), 4);
        for sequence in 5..200 {
            recent.push(event(sequence, EventKind::Waits));
        }
        recent.miss(7);
        let html = recent.html();
        assert_eq!(html.matches("<tr>").count(), 1 + EVENTS_SHOWN_MAX);
        assert!(html.contains("7 events came too fast"));
    }

    #[test]
    fn the_events_of_a_restarted_server_are_shown() {
        let mut recent = Recent::of(vec![event(1, EventKind::Granted)]);
        for sequence in [900, 1, 2] {
            recent.push(Event {
                server: ServerId(2),
                ..event(sequence, EventKind::Granted)
            });
        }
        assert_eq!(recent.last.len(), 4);
    }

    #[test]
    fn names_are_escaped_in_text_and_in_urls() {
        let mut recent = Recent::default();
        recent.push(event(1, EventKind::Converted));
        let html = recent.html();
        assert!(html.contains("PR to EX, waited 1 ms"), "{html}");
        assert!(html.contains("&lt;node&gt;") && !html.contains("<node>"));
        let address = "href=\"history?lockspace=jobs&amp;name=a%26b%FF\"";
        assert!(html.contains(address), "{html}");
    }

    #[test]
    fn every_event_kind_is_rendered() {
        for kind in EventKind::ALL {
            let mut recent = Recent::default();
            recent.push(event(1, kind));
            assert!(recent.html().contains(kind.name()), "{kind:?}");
        }
    }
}
