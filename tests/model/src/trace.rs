//! Formats a counterexample of the model checker for direct I/O: one line for each step, and then who waits for which
//! lock. A `World` is the scenario that was checked, and a *site* is one node's side of one lock.

use std::fmt::Write;

use fs_core::direct_io::{Access, Action, Event};
use glock_core::{HolderFlags, Message, State};
use stateright::Model;

use crate::livelock::Livelock;
use crate::master::MasterMessage;
use crate::properties::wait_graph;
use crate::setup::{Lock, Plan, lock_of};
use crate::task::{Hold, Step, Task};
use crate::world::{ClusterState, ModelAction, World};

/// Formats the path to a state.
#[must_use]
pub fn trace(world: &World, path: &[ModelAction]) -> String {
    format_path(world, path, None)
}

/// Formats an execution that never ends.
#[must_use]
pub fn livelock(world: &World, found: &Livelock<ModelAction>) -> String {
    let path = [&found.before[..], &found.cycle].concat();
    format_path(world, &path, Some(found.before.len()))
}

/// Formats a path. If `cycle_start` is given, the steps from that index on repeat forever.
fn format_path(world: &World, path: &[ModelAction], cycle_start: Option<usize>) -> String {
    let mut text = String::new();
    for (number, plan) in world.setup.tasks.iter().enumerate() {
        let _ = writeln!(text, "{}: {}", task_name(plan, number), plan.work);
    }
    text.push('\n');
    let mut state = world.init_states().swap_remove(0);
    for (number, &action) in path.iter().enumerate() {
        if cycle_start == Some(number) {
            text.push_str("\nthese steps then repeat forever:\n\n");
        }
        let Some(next) = world.next_state(&state, action) else {
            continue;
        };
        let step = world.describe(&state, action, &next);
        let _ = writeln!(text, "{:4}  {step}", number + 1);
        state = next;
    }
    if cycle_start.is_none() {
        let _ = writeln!(text, "\nin the end:\n{}", world.describe_state(&state));
    }
    text
}

fn task_name(plan: &Plan, number: usize) -> String {
    format!("task {} on node {}", number + 1, node(plan.node))
}

fn node(node: u8) -> char {
    char::from(b'A' + node)
}

impl World {
    /// Describes one step.
    #[must_use]
    pub fn describe(
        &self,
        before: &ClusterState,
        action: ModelAction,
        after: &ClusterState,
    ) -> String {
        let locate = |index: u8| {
            let index = usize::from(index);
            let lock = self.setup.label(self.setup.lock_of(index));
            (index, node(self.setup.node_of(index)), lock)
        };
        match action {
            ModelAction::Task(number) => {
                let number = usize::from(number);
                let (old, new) = (&before.tasks[number], &after.tasks[number]);
                format!("task {} {}", number + 1, self.describe_step(old, new))
            }
            ModelAction::Master(at) => {
                let (at, node, lock) = locate(at);
                let message = before.sites[at].to_master.front();
                let asked = message.map_or(String::new(), describe_request);
                format!("the lock manager receives a message: node {node} {asked} {lock}")
            }
            ModelAction::Node(at) => {
                let (at, node, lock) = locate(at);
                let message = before.sites[at].from_master.front();
                format!(
                    "node {node} receives a message about {lock}: {}",
                    message.map_or(String::new(), describe_reply)
                )
            }
            ModelAction::Hook(at) => {
                let (at, node, lock) = locate(at);
                let did = if before.sites[at].syncing().is_some() {
                    "flushed its log and wrote back the page of"
                } else {
                    "dropped the page of"
                };
                format!("node {node} has {did} {lock}")
            }
            ModelAction::Timer(at) => {
                let (at, node, lock) = locate(at);
                if before.sites[at].glock.patience_ends().is_some() {
                    return format!("node {node} has waited too long for its first lock on {lock}");
                }
                format!("the minimum hold time of {lock} on node {node} is over")
            }
            ModelAction::Interrupt(task) => format!("task {} is interrupted", task + 1),
            ModelAction::GiveUp { task, .. } => {
                format!(
                    "task {} has waited too long, releases its locks and requests them again",
                    task + 1
                )
            }
        }
    }

    fn describe_step(&self, task: &Task, after: &Task) -> String {
        let Some(&step) = task.steps.last() else {
            return "has finished".to_owned();
        };
        let ask = |lock: Lock, state: State, how: &str| {
            let word = self.setup.label(lock);
            let end = match after.holds[usize::from(lock)] {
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
            Step::Unlock { lock, .. } => format!("releases {}", self.setup.label(lock)),
            Step::Do(Action::Unlock { key, cycle }) => {
                let why = if cycle { ", to take it again" } else { "" };
                format!("releases {}{why}", self.setup.label(lock_of(key)))
            }
            Step::Access { lock, access, .. } => {
                let verb = match access {
                    Access::Read => "loads from",
                    Access::Write => "stores to",
                };
                let word = self.setup.label(lock);
                let end = if after.steps.len() < task.steps.len() {
                    ""
                } else {
                    " and faults"
                };
                format!("{verb} {word}{end}")
            }
            Step::Page { lock, .. } => {
                format!("has the page of {} read in", self.setup.label(lock))
            }
            Step::Begin => "opens a transaction".to_owned(),
            Step::Walk => "checks whether the next page is present".to_owned(),
            Step::CopyPresentPages { .. } => {
                let done = |task: &Task| task.io.as_ref().map(|io| io.done);
                if done(task) == done(after) {
                    "finds that the page of its buffer is gone, so its buffered write copies nothing".to_owned()
                } else {
                    "copies from its buffer in a buffered write".to_owned()
                }
            }
            Step::Notify(Event::End) => "ends its I/O".to_owned(),
            other => format!("continues ({other:?})"),
        }
    }

    /// Describes the locks that each task holds and waits for.
    #[must_use]
    pub(crate) fn describe_state(&self, state: &ClusterState) -> String {
        let mut text = String::new();
        for (number, (plan, task)) in self.setup.tasks.iter().zip(&state.tasks).enumerate() {
            let list_locks = |which: fn(&Hold) -> Option<State>| {
                let mut words = Vec::new();
                for (lock, hold) in task.holds.iter().enumerate() {
                    if let Some(state) = which(hold) {
                        words.push(format!("{} in {state}", self.setup.label(lock as Lock)));
                    }
                }
                words.join(" and ")
            };
            let held = list_locks(|hold| match hold {
                Hold::Held(state) => Some(*state),
                _ => None,
            });
            let asked = list_locks(|hold| match hold {
                Hold::Asked(state) => Some(*state),
                _ => None,
            });
            let mut parts = Vec::new();
            if !held.is_empty() {
                parts.push(format!("holds {held}"));
            }
            if !task.pins.is_empty() {
                let pinned = task.pins.iter().map(|&lock| self.setup.label(lock));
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
            let _ = writeln!(text, "  {} {}", task_name(plan, number), parts.join(", "));
        }
        for (index, site) in state.sites.iter().enumerate() {
            let waits = match (site.syncing(), site.invalidating()) {
                (Some(_), _) => "waits for open transactions before it can demote",
                (_, Some(_)) if site.pins > 0 => "waits for pins before it can demote",
                _ => continue,
            };
            let lock = self.setup.label(self.setup.lock_of(index));
            let node = node(self.setup.node_of(index));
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

fn describe_request(message: &Message) -> String {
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

fn describe_reply(message: &MasterMessage) -> String {
    let state = |mode| State::of_mode(mode).map_or("?", State::name);
    match message {
        MasterMessage::Reply { status, mode } => {
            let has = mode.map_or("nothing", state);
            format!("{status:?}, it now holds {has}")
        }
        MasterMessage::Blocking(mode) => format!("another node wants {}", state(*mode)),
    }
}
