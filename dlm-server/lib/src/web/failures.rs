//! Renders the sessions that have died, for the lock server's status page. A dead session leaves the table of sessions
//! as soon as its locks are released, which is often too soon for anybody to see what happened to it.

use std::cmp::Reverse;
use std::time::SystemTime;

use glockwork_views::events::clock;
use glockwork_views::internal::failures::{Failure, Failures, Step};

use super::tables::{Cell, table};

/// How many of the latest failures the page shows.
const FAILURES_SHOWN_MAX: usize = 10;

/// Renders a table with the newest failure first, or nothing if no session has died.
pub(super) fn html(failures: &Failures) -> String {
    if failures.0.is_empty() {
        return String::new();
    }
    let mut all = Vec::from_iter(&failures.0);
    all.sort_by_key(|(_, failure)| Reverse(failure.steps.get(&Step::Death).map(|(at, _)| *at)));
    let rows = all.into_iter().map(|(&session, it)| row(session, it));
    let columns = ["name", "session", "time (UTC)", "what happened"];
    table(
        "Failed sessions, newest first",
        columns,
        rows.collect(),
        FAILURES_SHOWN_MAX,
    )
}

fn row(session: u64, failure: &Failure) -> [Cell; 4] {
    let died = failure.steps.get(&Step::Death);
    let died = died.map(|(at, _)| clock(SystemTime::now() - at.elapsed()));
    // The milliseconds vary from one query to the next, and the page would be sent again each time.
    let died = died.as_deref().and_then(|time| time.split('.').next());
    let has = |step| failure.steps.contains_key(&step);
    let steps = failure.steps.iter();
    let steps = steps.filter(|(step, _)| **step != Step::Replay || !has(Step::Release));
    let mut story = Vec::from_iter(steps.map(|(_, (_, text))| text.as_str()));
    if !has(Step::Fence) {
        story.push("its locks stay held until it is fenced");
    } else if !has(Step::Rejoin) {
        story.push("it has not joined again");
    }
    [
        failure.name.as_str().into(),
        session.into(),
        died.unwrap_or_default().into(),
        story.join("; ").into(),
    ]
}
