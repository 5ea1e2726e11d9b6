//! Renders the lock graph (holders, waiters and deadlocks) as text for a terminal.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

use dlm_core::Mode;
use dlm_core::deadlock::Queue;

pub use super::explanation::explain;
use super::labels::{role, time};
use super::part::LeftOut;
use super::{Cycle, GraphSnapshot, Holder, Lock, Resource};
use crate::plural::counted;
use crate::ranges::Bytes;

/// The maximum number of uncontended resources to list. Above this, only their count is printed, because readers are
/// looking for the contended ones.
pub(crate) const IDLE_RESOURCES_MAX: usize = 20;

/// The line above the sentences of [`explain`].
pub const EXPLANATION_TITLE: &str = "What the tasks are doing:";

/// Renders the resources with their queues and tasks, then the deadlocks.
#[must_use]
pub fn render(snapshot: &GraphSnapshot) -> String {
    render_part(snapshot, LeftOut::Nothing)
}

/// Renders as [`render`] does, but makes no claims about the omitted part.
#[must_use]
pub fn render_part(snapshot: &GraphSnapshot, left_out: LeftOut) -> String {
    let mut text = String::new();
    write_snapshot(&mut text, snapshot, left_out).expect("writing to a string");
    text
}

/// Formats the edges of one cycle, a line each.
#[must_use]
pub fn cycle(snapshot: &GraphSnapshot, cycle: usize) -> Vec<String> {
    snapshot.cycle(cycle).map(ToString::to_string).collect()
}

/// Formats one deadlock: its number of tasks, then a line for each edge.
#[must_use]
pub fn ring(cycle: &Cycle) -> String {
    let mut text = title(cycle, cycle.is_suspected()) + "\n";
    for edge in &cycle.edges {
        let _ = writeln!(text, "  {edge}");
    }
    text
}

/// Formats the line above a deadlock's edges.
#[must_use]
pub fn title(cycle: &Cycle, is_suspected: bool) -> String {
    let tasks = counted(cycle.edges.len() as u64, "task");
    let kind = if is_suspected {
        "Suspected deadlock"
    } else {
        "DEADLOCK"
    };
    format!("{kind} of {tasks}:")
}

/// Writes the byte ranges that each task holds, merging the locked blocks into ranges. Returns the files that it has
/// listed.
fn write_ranges<'a>(
    text: &mut String,
    snapshot: &'a GraphSnapshot,
) -> Result<BTreeSet<(&'a String, u64)>, fmt::Error> {
    let mut files = BTreeMap::<_, Vec<(_, Bytes)>>::new();
    for Resource { object, locks } in &snapshot.resources {
        let Some((inode, bytes)) = object.range() else {
            continue;
        };
        for lock in locks {
            // The other modes are intention locks, which only announce locks on smaller blocks. PW combines an
            // intention lock with PR.
            let mode = match lock.granted {
                Some(Mode::Ex) => Mode::Ex,
                Some(Mode::Pr | Mode::Pw) => Mode::Pr,
                _ => continue,
            };
            let task = lock
                .holders
                .first()
                .map(|it| it.task.to_string())
                .unwrap_or_default();
            let held = files.entry((&object.lockspace, inode)).or_default();
            held.push(((&lock.session_name, task, mode), bytes));
        }
    }
    for ((lockspace, inode), held) in files.iter_mut().take(IDLE_RESOURCES_MAX) {
        writeln!(text, "{lockspace} inode {inode:#x}")?;
        held.sort_unstable();
        for run in
            held.chunk_by(|a, b| a.0 == b.0 && a.1.last.is_some_and(|it| it + 1 == b.1.first))
        {
            let ((session, task, mode), mut bytes) = run[0].clone();
            bytes.last = run[run.len() - 1].1.last;
            writeln!(
                text,
                "  granted     {session:16}  {task:16}  holds {mode} of {bytes}"
            )?;
        }
    }
    Ok(files.into_keys().take(IDLE_RESOURCES_MAX).collect())
}

fn write_snapshot(text: &mut String, snapshot: &GraphSnapshot, left_out: LeftOut) -> fmt::Result {
    let is_whole = left_out == LeftOut::Nothing;
    let idle = |resource: &&Resource| !resource.is_contended();
    let joined = write_ranges(text, snapshot)?;
    let rest = snapshot.resources.iter().filter(|it| {
        let is_joined = |(inode, _)| joined.contains(&(&it.object.lockspace, inode));
        !(idle(it) && it.object.range().is_some_and(is_joined))
    });
    let idle_count = rest.clone().filter(idle).count();
    let shown = |resource: &&Resource| idle_count <= IDLE_RESOURCES_MAX || !idle(resource);
    for resource in rest.filter(shown) {
        write_resource(text, resource)?;
    }
    if idle_count > IDLE_RESOURCES_MAX && is_whole {
        writeln!(
            text,
            "{idle_count} resources that nobody waits for (JSON has them all)"
        )?;
    }
    // The servers may have no lock for such a wait.
    for edge in snapshot.edges.iter().filter(|it| it.is_unopposed()) {
        writeln!(text, "{edge}")?;
    }
    if snapshot.resources.is_empty() && snapshot.edges.is_empty() {
        text.push_str(if is_whole {
            "no locks\n"
        } else {
            "no waits to show\n"
        });
    }
    if !snapshot.silent.is_empty() {
        let silent = snapshot.silent.join(", ");
        writeln!(text, "\ndid not report their tasks in time: {silent}")?;
    }
    writeln!(text)?;
    for (index, cycle) in snapshot.rings().enumerate() {
        text.push_str(&ring(&cycle));
        let explanation = explain(snapshot, index);
        if !explanation.is_empty() {
            writeln!(text, "{EXPLANATION_TITLE}\n  {}", explanation.join("\n  "))?;
        }
    }
    if snapshot.cycles.is_empty() {
        text.push_str(match left_out {
            LeftOut::Unsearched => "no deadlock among the waits that were searched\n",
            _ => "no deadlock\n",
        });
    }
    Ok(())
}

fn write_resource(text: &mut String, resource: &Resource) -> fmt::Result {
    writeln!(text, "{}", resource.object)?;
    for lock in &resource.locks {
        write_lock(text, resource, lock)?;
        for holder in &lock.holders {
            write_holder(text, resource, holder)?;
        }
    }
    Ok(())
}

fn write_lock(text: &mut String, resource: &Resource, lock: &Lock) -> fmt::Result {
    let word = |mode| resource.object.mode(mode);
    let (queue, modes) = match (lock.queue, lock.granted, lock.requested) {
        (Queue::Granted, Some(granted), _) => ("granted", word(granted)),
        (Queue::Converting, Some(granted), Some(wanted)) => (
            "converting",
            format!("{} -> {}", word(granted), word(wanted)),
        ),
        (Queue::Waiting, _, Some(wanted)) => ("waiting", word(wanted)),
        (Queue::Granted, ..) => ("granted", String::new()),
        (Queue::Converting, ..) => ("converting", String::new()),
        (Queue::Waiting, ..) => ("waiting", String::new()),
    };
    let (name, age) = (&lock.session_name, time(lock.age_us));
    writeln!(text, "  {queue:10}  {name:16}  {modes:20}  {age:>7}")
}

fn write_holder(text: &mut String, resource: &Resource, holder: &Holder) -> fmt::Result {
    let verb = if holder.granted { "holds" } else { "waits for" };
    let mode = format!("{verb} {}", resource.object.mode(holder.mode));
    let (task, age) = (&holder.task, time(holder.age_us));
    let role = role(holder.role, holder.pins);
    writeln!(text, "              {task:16}  {mode:20}  {age:>7}  {role}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::graph::examples;

    #[test]
    fn the_text_shows_queues_tasks_and_the_deadlock() {
        let expected = "\
volume inode 0x102ab
  granted     node2             CW (DF)                 1.2 s
              dio 4             holds CW (DF)           1.3 s  operation
  converting  node1             NL (UN) -> PR (SH)      1.2 s
              dio 3             waits for PR (SH)       1.3 s  fault
volume inode 0x2
  granted     node1             EX                      1.2 s
              dio 3             holds EX                1.3 s  pin of 3 pages
  waiting     node2             EX                      1.2 s
volume \"nightly\"
  granted     node9             PW                      1.2 s

DEADLOCK of 2 tasks:
  node1/dio 3 waits for PR (SH) of volume inode 0x102ab since 1.2 s, held by node2/dio 4 in CW (DF), operation
  node2/dio 4 waits for EX of volume inode 0x2 since 1.2 s, held by node1/dio 3 in EX, pin of 3 pages
What the tasks are doing:
  node1/dio 3 holds inode 0x2 in EX for the buffer of a direct write, and its page fault needs inode 0x102ab in SH
  node2/dio 4 holds inode 0x102ab in DF for a direct I/O, and it needs inode 0x2 in EX
";
        assert_eq!(render(&examples::cross()), expected);
    }

    #[test]
    fn many_uncontended_resources_are_only_counted() {
        let mut snapshot = examples::cross();
        let idle = snapshot.resources.pop().unwrap();
        let many = std::iter::repeat_n(idle, IDLE_RESOURCES_MAX + 1);
        snapshot.resources.extend(many);
        snapshot.silent.push("node7".into());
        let text = render(&snapshot);
        assert!(
            text.contains("21 resources that nobody waits for"),
            "{text}"
        );
        assert!(
            text.contains("inode 0x102ab") && !text.contains("nightly"),
            "{text}"
        );
        assert!(text.contains("in time: node7\n"), "{text}");
    }

    #[test]
    fn an_empty_graph_prints_no_locks() {
        let text = render(&GraphSnapshot::default());
        assert_eq!(text, "no locks\n\nno deadlock\n");
    }

    #[test]
    fn a_wait_behind_another_waiter_is_shown_as_queued() {
        let line = examples::cross().edges[2].to_string();
        assert!(
            line.ends_with("queued behind node2/dio 4, which wants EX"),
            "{line}"
        );
    }
}
