//! Explains a deadlock of direct I/O in terms of what the tasks are doing.
//!
//! An edge of the lock graph says who waits for which lock, but not why. The nodes report each holder's [`Role`], and
//! the rest follows from the modes: only direct I/O holds an inode's glock in DF. A direct write reads its buffer, so
//! its page fault needs SH. A direct read stores into its buffer, so its page fault needs EX.

use dlm_core::Mode;
use dlm_core::deadlock::Role;
use glock_core::State;

use super::{Edge, GraphSnapshot, Holder, Object, Task};

/// Returns a sentence for each task of a cycle, or nothing if none of them waits in a page fault.
#[must_use]
pub fn explain(snapshot: &GraphSnapshot, cycle: usize) -> Vec<String> {
    let edges: Vec<&Edge> = snapshot.cycle(cycle).collect();
    // There is nothing to explain for a node that did not report its tasks.
    let is_reported = |edge: &&Edge| !snapshot.silent.contains(&edge.waiter.session_name);
    if !edges.iter().all(is_reported) || !edges.iter().any(|wait| is_page_fault(snapshot, wait)) {
        return Vec::new();
    }
    // A task is the holder of one edge and the waiter of the next.
    let previous = edges.iter().cycle().skip(edges.len() - 1);
    previous
        .zip(&edges)
        .map(|(hold, wait)| sentence(snapshot, hold, wait))
        .collect()
}

/// Lists the requests of `task` for `object`, both granted and waiting, as the task's node has reported them.
fn requests<'a>(
    snapshot: &'a GraphSnapshot,
    task: &'a Task,
    object: &'a Object,
) -> impl Iterator<Item = &'a Holder> {
    let resources = snapshot
        .resources
        .iter()
        .filter(move |it| it.object == *object);
    let locks = resources
        .flat_map(|it| &it.locks)
        .filter(|it| it.session == task.session);
    let holders = locks.flat_map(|lock| &lock.holders);
    holders.filter(|holder| holder.task.reported == task.name.reported)
}

/// Returns whether the edge's waiter wants the lock for a page fault.
fn is_page_fault(snapshot: &GraphSnapshot, wait: &Edge) -> bool {
    requests(snapshot, &wait.waiter, &wait.object).any(|it| !it.granted && it.role == Role::Fault)
}

/// Describes the task that blocks the waiter of `hold`, and is itself the waiter of `wait`.
fn sentence(snapshot: &GraphSnapshot, hold: &Edge, wait: &Edge) -> String {
    let (task, is_page_fault) = (wait.waiter.without_path(), is_page_fault(snapshot, wait));
    let subject = if is_page_fault {
        "its page fault"
    } else {
        "it"
    };
    let needs = format!(
        "{subject} needs {} in {}",
        wait.object.resource(),
        state(wait.wants)
    );
    let resource = hold.object.resource();
    // The edge has the mode of the node's lock, which may be stronger than the mode that the task holds.
    let Some(held) = requests(snapshot, &hold.holder, &hold.object).find(|it| it.granted) else {
        return format!("{task} is ahead in the queue for {resource}, and {needs}");
    };
    let direct_io = match wait.wants {
        Mode::Pr if is_page_fault => "a direct write",
        Mode::Ex if is_page_fault => "a direct read",
        _ => "a direct I/O",
    };
    let purpose = match held.role {
        Role::Operation if held.mode == Mode::Cw => format!(" for {direct_io}"),
        Role::Operation => String::new(),
        Role::Pin | Role::Fault => format!(" for the buffer of {direct_io}"),
    };
    format!(
        "{task} holds {resource} in {}{purpose}, and {needs}",
        state(held.mode)
    )
}

fn state(mode: Mode) -> &'static str {
    State::of_mode(mode).map_or_else(|| mode.name(), State::name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::graph::examples;

    #[test]
    fn each_task_is_described_by_its_io_and_its_page_fault() {
        for (mode, io, state) in [(Mode::Pr, "write", "SH"), (Mode::Ex, "read", "EX")] {
            let mut graph = examples::cross();
            graph.resources[0].locks[1].holders[0].mode = mode;
            graph.edges[0].wants = mode;
            // The node's lock stays in EX.
            let held = &mut graph.resources[1].locks[0].holders[0];
            (held.mode, held.role) = (Mode::Cw, Role::Operation);
            let expected = format!(
                "node1/dio 3 holds inode 0x2 in DF for a direct {io}, and its page fault needs inode 0x102ab in {state}"
            );
            assert_eq!(explain(&graph, 0)[0], expected);
        }
    }

    #[test]
    fn a_task_that_is_only_queued_is_not_said_to_hold_anything() {
        let mut graph = examples::cross();
        graph.resources[1].locks[0].holders[0].granted = false;
        let first = &explain(&graph, 0)[0];
        assert!(
            first.contains("is ahead in the queue") && !first.contains("holds"),
            "{first}"
        );
    }

    #[test]
    fn a_deadlock_without_a_page_fault_gets_no_explanation() {
        let mut graph = examples::cross();
        graph.resources[0].locks[1].holders[0].role = Role::Operation;
        assert_eq!(explain(&graph, 0), [""; 0]);
    }
}
