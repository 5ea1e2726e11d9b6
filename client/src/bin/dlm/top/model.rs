//! The state of `dlm top`: plain data from servers and nodes. The time is passed in as an argument.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use dlm_admin::graph::part::LeftOut;
use dlm_admin::graph::{Cycle, Edge, GraphSnapshot, Object, Resource, Task};
use dlm_admin::inspect::{Caches, Coverage, Heard, News, SLOTS, ServerStatus};
use dlm_admin::pattern::{fits, fits_object};
use dlm_locks::Mode;
use glockwork_views::internal::counted;

use super::nodes::{NodeRow, Nodes};
use super::rates::Window;
use super::resources::{Rates, Resources};
use super::time_by_state::Shares;
use crate::files::File;

/// The limit on deadlocks kept from the event stream: more than fit on a screen.
const CYCLES_MAX: usize = 64;

/// The paths of files, one for each mount that uses the file.
pub(super) type Paths = BTreeMap<File, Vec<String>>;

/// An input from the servers.
#[derive(Debug)]
pub(super) enum Update {
    /// An item of the event stream.
    News(News),
    /// The event stream failed for this reason.
    WatchFailed(String),
    /// A poll succeeded.
    Polled(Box<Polled>),
    /// A poll failed for this reason.
    PollFailed(String),
}

/// The results of the poll that runs every second.
#[derive(Debug, Default)]
pub(super) struct Polled {
    pub(super) paths: Paths,
    pub(super) graph: GraphSnapshot,
    pub(super) left_out: LeftOut,
    pub(super) caches: Caches,
    pub(super) status: ServerStatus,
    /// The number of lock servers.
    pub(super) servers: usize,
}

/// The sort key of the resource list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Sort {
    #[default]
    Grants,
    Waits,
    Callbacks,
    Demotions,
    Name,
}

/// The list that has the focus.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum List {
    #[default]
    Hot,
    Waiters,
}

/// The user's choices of what to show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    pub(super) sort: Sort,
    pub(super) list: List,
    pub(super) filter: String,
    /// While the user types a filter: the previous one, which Escape restores.
    pub(super) filter_before_typing: Option<String>,
    /// The selection in the list of hottest resources. It is a resource and not a row number, because sorting moves the
    /// rows.
    pub(super) hot: Option<Object>,
    pub(super) waiter: Option<(Task, Object)>,
    /// The resource in the detail view.
    pub(super) detail: Option<Object>,
    /// Whether the user has quit.
    pub(super) ended: bool,
}

impl View {
    pub(super) const fn is_typing(&self) -> bool {
        self.filter_before_typing.is_some()
    }
}

/// The collected data and the user's view of it.
#[derive(Debug, Default)]
pub(super) struct Model {
    begun_us: u64,
    resources: Resources,
    nodes: Nodes,
    events: Window,
    missed: u64,
    /// The deadlocks from the event stream.
    streamed_cycles: Vec<Cycle>,
    graph: GraphSnapshot,
    pub(super) left_out: LeftOut,
    paths: Paths,
    has_polled: bool,
    status: ServerStatus,
    servers: usize,
    /// The part of the lock table that the event stream covers. `None` until the stream has reported it.
    stream_coverage: Option<Coverage>,
    watch_error: Option<String>,
    poll_error: Option<String>,
    pub(super) view: View,
}

/// A waiting task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Waiter {
    pub(super) task: Task,
    pub(super) object: Object,
    pub(super) wants: Mode,
    pub(super) waited_us: u64,
    /// The first task that blocks it.
    pub(super) blocker: Task,
    pub(super) holds: Mode,
    /// The number of further tasks that block it.
    pub(super) more: usize,
    pub(super) in_cycle: bool,
}

impl Model {
    pub(super) fn new(now_us: u64) -> Self {
        Self {
            begun_us: now_us,
            resources: Resources::new(now_us),
            ..Self::default()
        }
    }

    /// Applies an input.
    pub(super) fn apply(&mut self, now_us: u64, update: Update) {
        match update {
            Update::News(News::Heard(heard)) => self.record_events(now_us, heard),
            Update::News(News::Lost { endpoint, why }) => {
                self.watch_error = Some(format!("lost the connection to {endpoint}: {why}"));
            }
            Update::News(News::Back { .. }) => self.watch_error = None,
            Update::WatchFailed(why) => self.watch_error = Some(why),
            Update::Polled(polled) => self.record_poll(now_us, *polled),
            Update::PollFailed(why) => self.poll_error = Some(why),
        }
    }

    fn record_events(&mut self, now_us: u64, heard: Heard) {
        self.watch_error = None;
        for event in &heard.events {
            let at_us = now_us.saturating_sub(event.age_us);
            self.events.add(at_us, 1);
            self.resources.record(at_us, event);
        }
        for missed in &heard.missed {
            self.events.add(now_us, missed.events);
            self.missed += missed.events;
        }
        let is_gone = |one: &Cycle| heard.gone.iter().any(|gone| gone.is_same(one));
        self.streamed_cycles.retain(|one| !is_gone(one));
        let room = CYCLES_MAX.saturating_sub(self.streamed_cycles.len());
        self.streamed_cycles
            .extend(heard.appeared.into_iter().take(room));
        self.stream_coverage = heard.coverage.or_else(|| self.stream_coverage.take());
    }

    fn record_poll(&mut self, now_us: u64, polled: Polled) {
        self.poll_error = None;
        self.left_out = polled.left_out;
        self.resources
            .update(now_us, &polled.graph, polled.left_out);
        self.nodes.update(now_us, polled.caches);
        self.paths = polled.paths;
        self.graph = polled.graph;
        self.status = polled.status;
        self.servers = polled.servers;
        self.has_polled = true;
    }

    /// Returns whether every part of the screen has data.
    pub(super) const fn is_complete(&self) -> bool {
        self.has_polled && self.stream_coverage.is_some()
    }

    /// Returns the top line.
    pub(super) fn header(&self, now_us: u64) -> String {
        let count = |count: usize, noun| counted(count as u64, noun);
        let status = &self.status;
        let servers = self.servers.max(1);
        let leader = match status.leader {
            0 => "no leader".into(),
            leader => format!("leader {leader}"),
        };
        let dead = status.sessions.iter().filter(|one| one.dead).count();
        let sessions = count(status.sessions.len() - dead, "session");
        let dead = if dead > 0 {
            format!(" and {dead} dead")
        } else {
            String::new()
        };
        let (locks, waiting) = (status.locks, status.waiting);
        let events = self.events.rate(now_us, self.begun_us);
        let slots = self.graph.coverage.slots;
        let seen = match slots {
            SLOTS => "all slots seen".into(),
            _ => format!("{slots} of {SLOTS} slots seen"),
        };
        format!(
            "{} ({leader}), {sessions}{dead}, {locks} locks, {waiting} waiting, {events:.0} events/s, {seen}",
            count(servers, "server"),
        )
    }

    /// Returns the warnings, one per line.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut lines: Vec<String> = Vec::new();
        lines.extend(self.poll_error.clone());
        lines.extend(self.watch_error.clone());
        lines.extend(dlm_admin::nodes::stalls(&self.graph));
        let heard = self.stream_coverage.iter().flat_map(Coverage::complaints);
        for complaint in self.graph.coverage.complaints().into_iter().chain(heard) {
            if !lines.contains(&complaint) {
                lines.push(complaint);
            }
        }
        lines.extend(self.left_out.complaint().map(str::to_owned));
        if !self.graph.silent.is_empty() {
            let silent = self.graph.silent.join(", ");
            lines.push(format!("did not report their tasks in time: {silent}"));
        }
        if self.missed > 0 {
            let missed = self.missed;
            lines.push(format!("{missed} events came too fast and were missed"));
        }
        lines
    }

    /// Returns the deadlocks from the last poll and from the event stream. A poll misses a deadlock if its nodes are
    /// too busy to report in time.
    pub(super) fn cycles(&self) -> Vec<Cycle> {
        let mut cycles: Vec<Cycle> = self.graph.rings().collect();
        let seen = cycles.len();
        for streamed in &self.streamed_cycles {
            if !cycles[..seen].iter().any(|one| one.is_same(streamed)) {
                cycles.push(streamed.clone());
            }
        }
        cycles
    }

    /// Returns the active resources in the chosen order.
    pub(super) fn hot(&self, now_us: u64) -> Vec<(Object, Rates)> {
        let rates = self.resources.rates(now_us);
        let busy = |rates: &Rates| *rates != Rates::default();
        let mut rows: Vec<(&Object, Rates)> = rates
            .filter(|(object, rates)| busy(rates) && self.is_wanted(object))
            .collect();
        let sort = self.view.sort;
        rows.sort_by(|a, b| compare(sort, a, b));
        rows.into_iter()
            .map(|(object, rates)| (object.clone(), rates))
            .collect()
    }

    /// Returns the waiters of the last poll, longest first. Most of these waits end long before the next poll.
    pub(super) fn waiters(&self) -> Vec<Waiter> {
        let mut waiters: BTreeMap<(&Task, &Object), Waiter> = BTreeMap::new();
        for (at, edge) in self.graph.edges.iter().enumerate() {
            if !self.is_wanted(&edge.object) {
                continue;
            }
            let in_cycle = self.graph.in_cycle(at);
            waiters
                .entry((&edge.waiter, &edge.object))
                .and_modify(|waiter| {
                    waiter.more += 1;
                    waiter.in_cycle |= in_cycle;
                })
                .or_insert_with(|| waiter(edge, in_cycle));
        }
        let mut waiters: Vec<Waiter> = waiters.into_values().collect();
        waiters.sort_by_key(|waiter| std::cmp::Reverse(waiter.waited_us));
        waiters
    }

    /// Returns the cache statistics of the nodes.
    pub(super) fn nodes(&self) -> Vec<NodeRow> {
        self.nodes.rows()
    }

    /// Returns a resource and its queues as of the last poll.
    pub(super) fn resource(&self, object: &Object) -> Option<&Resource> {
        let mut resources = self.graph.resources.iter();
        resources.find(|resource| resource.object == *object)
    }

    /// Returns the share of time that a resource spent in each state.
    pub(super) fn shares(&self, object: &Object, now_us: u64) -> Option<Shares> {
        self.resources.shares(object, now_us)
    }

    /// Returns a resource's event rates.
    pub(super) fn rates(&self, object: &Object, now_us: u64) -> Rates {
        let mut all = self.resources.rates(now_us);
        all.find(|(each, _)| *each == object)
            .map(|(_, rates)| rates)
            .unwrap_or_default()
    }

    fn paths_of(&self, object: &Object) -> &[String] {
        object
            .file()
            .and_then(|file| self.paths.get(&file))
            .map_or(&[], Vec::as_slice)
    }

    /// Formats a resource, with its file's path if a mount has reported that.
    pub(super) fn label(&self, object: &Object) -> String {
        match self.paths_of(object) {
            [] => object.to_string(),
            [path, ..] => format!("{object} {path}"),
        }
    }

    /// Applies the filter: as a pattern if it has `*` or `?`, otherwise as a substring.
    fn is_wanted(&self, object: &Object) -> bool {
        let filter = &self.view.filter;
        if filter.is_empty() {
            return true;
        }
        let matches = |pattern: &str| {
            fits_object(pattern, object) || self.paths_of(object).iter().any(|it| fits(pattern, it))
        };
        matches(filter) || !filter.contains(['*', '?']) && matches(&format!("*{filter}*"))
    }
}

fn waiter(edge: &Edge, in_cycle: bool) -> Waiter {
    Waiter {
        task: edge.waiter.clone(),
        object: edge.object.clone(),
        wants: edge.wants,
        waited_us: edge.waited_us,
        blocker: edge.holder.without_path(),
        holds: edge.holds,
        more: 0,
        in_cycle,
    }
}

/// Orders the busiest first, and ties by name.
fn compare(sort: Sort, a: &(&Object, Rates), b: &(&Object, Rates)) -> Ordering {
    let key = |rates: &Rates| match sort {
        Sort::Grants => rates.grants,
        Sort::Waits => rates.waits,
        Sort::Callbacks => rates.callbacks,
        Sort::Demotions => rates.demotions,
        Sort::Name => 0.0,
    };
    key(&b.1).total_cmp(&key(&a.1)).then_with(|| a.0.cmp(b.0))
}
