//! Formats a counterexample of the model checker for direct I/O: one line for each step, and then who waits for which
//! lock. A `World` is the scenario that was checked, a `Cluster` one of its states, and a `Happening` one step.

use std::fmt::Write;

use fs_core::direct_io::{Access, Action, Event};
use glock_core::{HolderFlags, Message, State};
use stateright::Model;

use crate::endless::Endless;
use crate::master::News;
use crate::properties::wait_graph;
use crate::setup::{Lock, Plan, lock_of};
use crate::task::{Hold, Step, Task};
use crate::world::{Cluster, Happening, World};

/// Formats the path to a state.
#[must_use]
pub fn trace(world: &World, path: &[Happening]) -> String {
    format_path(world, path, None)
}

/// Formats an execution that never ends.
#[must_use]
pub fn endless(world: &World, found: &Endless<Happening>) -> String {
    let path = [&found.before[..], &found.cycle].concat();
    format_path(world, &path, Some(found.before.len()))
}

/// Formats a path. If `cycle_start` is given, the steps from that index on repeat forever.
fn format_path(world: &World, path: &[Happening], cycle_start: Option<usize>) -> String {
    let mut text = String::new();
    for (number, plan) in world.setup.tasks.iter().enumerate() {
        let _ = writeln!(text, "{}: {}", who(plan, number), plan.work);
    }
    text.push('\n');
    let mut state = world.init_states().swap_remove(0);
    for (number, &happening) in path.iter().enumerate() {
        if cycle_start == Some(number) {
            text.push_str("\nthese steps then repeat forever:\n\n");
        }
        let Some(next) = world.next_state(&state, happening) else {
            continue;
        };
        let step = world.say(&state, happening, &next);
        let _ = writeln!(text, "{:4}  {step}", number + 1);
        state = next;
    }
    if cycle_start.is_none() {
        let _ = writeln!(text, "\nin the end:\n{}", world.sum_up(&state));
    }
    text
}

fn who(plan: &Plan, number: usize) -> String {
    format!("task {} on node {}", number + 1, node(plan.node))
}

fn node(node: u8) -> char {
    char::from(b'A' + node)
}

impl World {
    /// Describes one step.
    #[must_use]
    pub fn say(&self, before: &Cluster, happening: Happening, after: &Cluster) -> String {
        let place = |place: u8| {
            let place = usize::from(place);
            let lock = self.setup.word(self.setup.lock_of(place));
            (place, node(self.setup.node_of(place)), lock)
        };
        match happening {
            Happening::Task(number) => {
                let number = usize::from(number);
                let (task, then) = (&before.tasks[number], &after.tasks[number]);
                format!("task {} {}", number + 1, self.say_step(task, then))
            }
            Happening::Master(at) => {
                let (at, node, lock) = place(at);
                let message = before.sites[at].up.front();
                let asked = message.map_or(String::new(), say_message);
                format!("the lock manager receives a message: node {node} {asked} {lock}")
            }
            Happening::Node(at) => {
                let (at, node, lock) = place(at);
                let news = before.sites[at].down.front();
                format!(
                    "node {node} receives a message about {lock}: {}",
                    news.map_or(String::new(), say_news)
                )
            }
            Happening::Hook(at) => {
                let (at, node, lock) = place(at);
                let did = if before.sites[at].syncing().is_some() {
                    "flushed its log and wrote back the page of"
                } else {
                    "dropped the page of"
                };
                format!("node {node} has {did} {lock}")
            }
            Happening::Timer(at) => {
                let (place, node, lock) = place(at);
                if before.sites[place].glock.patience_ends().is_some() {
                    return format!("node {node} has waited too long for its first lock on {lock}");
                }
                format!("the minimum hold time of {lock} on node {node} is over")
            }
            Happening::Interrupt(task) => format!("task {} is interrupted", task + 1),
            Happening::GiveUp { task, .. } => {
                format!(
                    "task {} has waited too long, releases its locks and requests them again",
                    task + 1
                )
            }
        }
    }

    fn say_step(&self, task: &Task, then: &Task) -> String {
        let Some(&step) = task.steps.last() else {
            return "has finished".to_owned();
        };
        let ask = |lock: Lock, state: State, how: &str| {
            let word = self.setup.word(lock);
            let end = match then.holds[usize::from(lock)] {
                Hold::Asked(_) => "and waits",
                Hold::Held(_) => "and gets it",
                Hold::Free => "and fails",
            };
            format!("{how} {word} in {state} {end}")
        };
        match step {
            Step::Lock { lock, state, flags } if flags.contains(HolderFlags::FAULT) => {
                ask(lock, state, "faults, and asks for")
            }
            Step::Lock { lock, state, .. } => ask(lock, state, "asks for"),
            Step::Ask { lock } => ask(lock, State::Ex, "asks for"),
            Step::Do(Action::Lock(held)) => ask(lock_of(held.key), held.state, "asks for"),
            Step::Do(Action::Try(held, _)) => ask(lock_of(held.key), held.state, "tries"),
            Step::Unlock { lock, .. } => format!("releases {}", self.setup.word(lock)),
            Step::Do(Action::Unlock { key, cycle }) => {
                let why = if cycle { ", to take it again" } else { "" };
                format!("releases {}{why}", self.setup.word(lock_of(key)))
            }
            Step::Access { lock, access, .. } => {
                let verb = match access {
                    Access::Read => "loads from",
                    Access::Write => "stores to",
                };
                let word = self.setup.word(lock);
                let end = if then.steps.len() < task.steps.len() {
                    ""
                } else {
                    " and faults"
                };
                format!("{verb} {word}{end}")
            }
            Step::Page { lock, .. } => format!("has the page of {} read in", self.setup.word(lock)),
            Step::Begin => "opens a transaction".to_owned(),
            Step::Walk => "checks whether the next page is present".to_owned(),
            Step::Tell(Event::End) => "ends its I/O".to_owned(),
            other => format!("continues ({other:?})"),
        }
    }

    /// Describes the locks that each task holds and waits for.
    #[must_use]
    pub fn sum_up(&self, state: &Cluster) -> String {
        let mut text = String::new();
        for (number, (plan, task)) in self.setup.tasks.iter().zip(&state.tasks).enumerate() {
            let words = |which: fn(&Hold) -> Option<State>| {
                let mut words = Vec::new();
                for (lock, hold) in task.holds.iter().enumerate() {
                    if let Some(state) = which(hold) {
                        words.push(format!("{} in {state}", self.setup.word(lock as Lock)));
                    }
                }
                words.join(" and ")
            };
            let held = words(|hold| match hold {
                Hold::Held(state) => Some(*state),
                _ => None,
            });
            let asked = words(|hold| match hold {
                Hold::Asked(state) => Some(*state),
                _ => None,
            });
            let mut parts = Vec::new();
            if !held.is_empty() {
                parts.push(format!("holds {held}"));
            }
            if !task.pins.is_empty() {
                let pinned = task.pins.iter().map(|&lock| self.setup.word(lock));
                parts.push(format!(
                    "has pages of {} pinned",
                    pinned.collect::<Vec<_>>().join(", ")
                ));
            }
            if task.in_transaction {
                parts.push("has a transaction open".to_owned());
            }
            if !asked.is_empty() {
                parts.push(format!("waits for {asked}"));
            }
            if task.is_over() {
                parts.push("has finished".to_owned());
            }
            let _ = writeln!(text, "  {} {}", who(plan, number), parts.join(", "));
        }
        for (place, site) in state.sites.iter().enumerate() {
            let waits = match (site.syncing(), site.invalidating()) {
                (Some(_), _) => "waits for open transactions before it can demote",
                (_, Some(_)) if site.pins > 0 => "waits for pins before it can demote",
                _ => continue,
            };
            let lock = self.setup.word(self.setup.lock_of(place));
            let node = node(self.setup.node_of(place));
            let _ = writeln!(text, "  node {node} {waits} {lock}");
        }
        let graph = wait_graph(self, state);
        for cycle in &graph.cycles {
            let edge = |&edge: &usize| {
                let edge = &graph.edges[edge];
                format!(
                    "task {} waits for task {}",
                    edge.waiter.owner.0, edge.holder.owner.0
                )
            };
            let edges: Vec<String> = cycle.iter().map(edge).collect();
            let cycle = edges.join(", ");
            let _ = writeln!(
                text,
                "  the lock manager's deadlock search finds a cycle: {cycle}"
            );
        }
        text
    }
}

fn say_message(message: &Message) -> String {
    match message {
        Message::Request { mode, flags, .. } | Message::Convert { mode, flags, .. } => {
            let state = State::of_mode(*mode).map_or("?", State::name);
            if state == "UN" {
                "gives up".to_owned()
            } else if flags.contains(dlm_core::RequestFlags::NOQUEUE) {
                format!("tries {state} on")
            } else {
                format!("wants {state} on")
            }
        }
        Message::Unlock => "unlocks".to_owned(),
        Message::Cancel => "cancels its request for".to_owned(),
    }
}

fn say_news(news: &News) -> String {
    let state = |mode| State::of_mode(mode).map_or("?", State::name);
    match news {
        News::Reply { status, mode } => {
            let has = mode.map_or("nothing", state);
            format!("{status:?}, it now holds {has}")
        }
        News::Blocking(mode) => format!("another node wants {}", state(*mode)),
    }
}
