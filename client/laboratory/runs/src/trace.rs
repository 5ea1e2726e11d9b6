//! Writes a run's timeline in Chrome's trace-event format, which Perfetto opens.
//!
//! Each node is a *process* of the trace. Its first three *threads* are tracks for the injected faults, the events of
//! the report, and the periods in which glock events are missing. Each task of the node is a further thread.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use glockwork_proto::wire::{TraceBatch, TraceEvent, TraceGap, TraceKind};
use serde_json::{Value, json};

use crate::event::{Event, EventKind};
use crate::trouble::{Member, members, troubles};

/// The first threads of each process.
const FAULTS: usize = 1;
const EVENTS: usize = 2;
const MISSING: usize = 3;

/// A shorter time without a recording is not marked. A node sends its events only four times a second.
const UNRECORDED_US_MIN: u64 = 1_000_000;

const LEFT_OUT: &str = "The tracks named 'missing' mark where short glock events were left out to limit the size of \
    this file, and where a node could not be reached. Also missing are the waits and holds that were in progress when \
    a node died, the glocks that a node only has cached, and the glocks of programs under fs-node exec.";

/// The glock events that one process of a node has sent.
#[derive(Clone, Debug, PartialEq)]
pub struct Recording {
    node: String,
    /// The run's time at which the recording began. It is negative for a recording that began before the run.
    began_us: i64,
    /// The recording's own time at its latest batch.
    length_us: u64,
    events: Vec<TraceEvent>,
    tasks: BTreeMap<u64, String>,
    gaps: Vec<TraceGap>,
}

impl Recording {
    #[must_use]
    pub const fn new(node: String) -> Self {
        Self {
            node,
            began_us: i64::MAX,
            length_us: 0,
            events: Vec::new(),
            tasks: BTreeMap::new(),
            gaps: Vec::new(),
        }
    }

    /// Adds a batch that has arrived at the run's time `received_us`. The hosts' clocks need not agree: the batch with
    /// the shortest delay tells when the recording began.
    pub fn add(&mut self, batch: TraceBatch, received_us: i64) {
        self.began_us = self
            .began_us
            .min(received_us.saturating_sub_unsigned(batch.now_us));
        self.length_us = batch.now_us;
        self.events.extend(batch.events);
        self.tasks
            .extend(batch.tasks.into_iter().map(|it| (it.task, it.name)));
        for gap in batch.gaps {
            // A gap that continues from the previous batch is one gap.
            let last_event = self.events.iter().rev().find(|it| it.length_us < 1_000);
            let is_continued = |last: &&mut TraceGap| {
                last_event.is_none_or(|it| it.from_us.saturating_add(it.length_us) <= last.to_us)
            };
            match self.gaps.last_mut().filter(is_continued) {
                Some(last) => {
                    (last.to_us, last.events) = (gap.to_us, last.events.saturating_add(gap.events))
                }
                None => self.gaps.push(gap),
            }
        }
    }

    /// Converts a time of the recording to the run's time.
    const fn at(&self, us: u64) -> u64 {
        us.saturating_add_signed(self.began_us)
    }
}

/// The entries of a trace so far, one JSON object on each line.
#[derive(Default)]
struct Entries {
    lines: Vec<String>,
    /// The number of each member's process, and its last thread.
    processes: BTreeMap<Option<Member>, (usize, usize)>,
}

/// A track: a process and a thread.
type Track = (usize, usize);

impl Entries {
    /// Returns the process of a member, or of the whole cluster.
    fn process(&mut self, member: Option<&Member>) -> usize {
        if let Some(&(pid, _)) = self.processes.get(&member.cloned()) {
            return pid;
        }
        let pid = self.processes.len() + 1;
        self.processes.insert(member.cloned(), (pid, MISSING));
        let name = member.map_or_else(|| "cluster".into(), Member::to_string);
        self.name((pid, 0), "process_name", &name);
        for (tid, name) in [
            (FAULTS, "injected faults"),
            (EVENTS, "events"),
            (MISSING, "missing"),
        ] {
            self.name((pid, tid), "thread_name", name);
        }
        pid
    }

    fn new_thread(&mut self, member: &Member, name: &str) -> Track {
        self.process(Some(member));
        let last = self
            .processes
            .get_mut(&Some(member.clone()))
            .expect("it was just added");
        last.1 += 1;
        let track = *last;
        self.name(track, "thread_name", name);
        track
    }

    fn name(&mut self, track: Track, what: &str, name: &str) {
        self.add(
            track,
            json!({ "ph": "M", "name": what, "args": { "name": name } }),
        );
    }

    fn instant(&mut self, track: Track, name: &str, at_us: u64) {
        self.add(
            track,
            json!({ "ph": "i", "s": "t", "name": name, "ts": at_us }),
        );
    }

    /// Adds slices to one track. The viewers require that two slices on a track are nested or disjoint, but a task may
    /// release its first glock before its second. A slice that outlasts the slice around it is therefore split in two,
    /// and both parts state its whole length.
    fn slices(&mut self, track: Track, slices: &[(u64, u64, String)]) {
        let numbered = slices.iter().enumerate();
        let mut queue =
            BinaryHeap::from_iter(numbered.map(|(at, it)| (Reverse(it.0), it.1.max(it.0), at)));
        let mut open_until: Vec<u64> = Vec::new();
        while let Some((Reverse(from_us), to_us, at)) = queue.pop() {
            open_until.retain(|&until_us| until_us > from_us);
            let end_us = open_until
                .last()
                .map_or(to_us, |&until_us| until_us.min(to_us));
            if end_us < to_us {
                queue.push((Reverse(end_us), to_us, at));
            }
            open_until.push(end_us);
            let (began_us, _, name) = &slices[at];
            let mut entry =
                json!({ "ph": "X", "name": name, "ts": from_us, "dur": end_us - from_us });
            if (from_us, end_us) != (*began_us, to_us) {
                entry["args"] = json!({ "whole_length_us": to_us - began_us });
            }
            self.add(track, entry);
        }
    }

    fn add(&mut self, (pid, tid): Track, mut entry: Value) {
        // Perfetto identifies a thread by its id alone, and takes a thread whose id is a process's for its main thread.
        (entry["pid"], entry["tid"]) = (pid.into(), (pid * 100_000 + tid).into());
        self.lines.push(entry.to_string());
    }
}

/// Formats the trace of a run. `events` must be sorted by time.
pub(crate) fn json(recordings: &[Recording], events: &[Event]) -> String {
    let ends = recordings.iter().map(|it| it.at(it.length_us));
    let end_us = ends
        .chain(events.last().map(|it| it.at_us))
        .max()
        .unwrap_or(0);
    let mut entries = Entries::default();
    for node in BTreeSet::from_iter(recordings.iter().map(|it| &it.node)) {
        let own = Vec::from_iter(recordings.iter().filter(|it| it.node == *node));
        let member = Member::Node(node.clone());
        let pid = entries.process(Some(&member));
        entries.slices((pid, MISSING), &missing(&own, end_us));
        own.iter()
            .for_each(|it| add_tasks(&mut entries, &member, it));
    }
    add_events(&mut entries, events, end_us);
    let about = json!({ "left_out": LEFT_OUT });
    format!(
        "{{\"otherData\":{about},\"traceEvents\":[\n{}\n]}}\n",
        entries.lines.join(",\n")
    )
}

fn add_events(entries: &mut Entries, events: &[Event], end_us: u64) {
    let mut faults: BTreeMap<usize, Vec<_>> = BTreeMap::new();
    for fault in troubles(events) {
        let (pid, to_us) = (
            entries.process(Some(&fault.member)),
            fault.to_us.unwrap_or(end_us),
        );
        let name = format!("{}: {}", fault.kind, events[fault.event].text);
        faults
            .entry(pid)
            .or_default()
            .push((fault.from_us, to_us, name));
    }
    for (pid, slices) in faults {
        entries.slices((pid, FAULTS), &slices);
    }
    for event in events {
        let mut members = Vec::from_iter(members(event).map(Some));
        if members.is_empty() {
            members.push(None);
        }
        let name = match event.heading() {
            (heading, text) if heading == EventKind::Note.name() => text.to_owned(),
            (heading, text) => format!("{heading}: {text}"),
        };
        for member in members {
            let pid = entries.process(member.as_ref());
            entries.instant((pid, EVENTS), &name, event.at_us);
        }
    }
}

/// Returns the periods in which glock events of one node are missing.
fn missing(recordings: &[&Recording], end_us: u64) -> Vec<(u64, u64, String)> {
    let (mut slices, mut covered_us) = (Vec::new(), 0);
    let periods = recordings.iter().filter(|it| it.began_us != i64::MAX);
    for (from_us, to_us) in periods
        .map(|it| (it.at(0), it.at(it.length_us)))
        .chain([(end_us, end_us)])
    {
        if from_us > covered_us + UNRECORDED_US_MIN {
            slices.push((covered_us, from_us, "the node sent no events".to_owned()));
        }
        covered_us = covered_us.max(to_us);
    }
    for recording in recordings {
        slices.extend(recording.gaps.iter().map(|gap| {
            let name = format!("{} short events were left out", gap.events);
            (recording.at(gap.from_us), recording.at(gap.to_us), name)
        }));
    }
    slices
}

fn add_tasks(entries: &mut Entries, node: &Member, recording: &Recording) {
    let mut by_task: BTreeMap<u64, Vec<&TraceEvent>> = BTreeMap::new();
    for event in &recording.events {
        by_task.entry(event.task).or_default().push(event);
    }
    for (task, events) in by_task {
        let name = recording.tasks.get(&task).cloned();
        let track = entries.new_thread(node, &name.unwrap_or_else(|| format!("task {task}")));
        let mut slices = Vec::new();
        for event in events {
            let (glock, state) = (&event.glock, &event.state);
            let from_us = recording.at(event.from_us);
            let name = match event.kind() {
                TraceKind::Wait => format!("wait for {glock} in {state}"),
                TraceKind::Hold => format!("hold {glock} in {state}"),
                TraceKind::FailedTrylock => format!("failed trylock of {glock} in {state}"),
                TraceKind::LockCycle => {
                    entries.instant(track, &format!("lock cycle of an I/O on {glock}"), from_us);
                    continue;
                }
                _ => continue,
            };
            slices.push((
                from_us,
                recording.at(event.from_us.saturating_add(event.length_us)),
                name,
            ));
        }
        entries.slices(track, &slices);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn overlapping_slices_are_nested_and_keep_their_length(
            periods in prop::collection::vec((0_u64..100, 0_u64..40), 0..30),
        ) {
            let numbered = periods.iter().enumerate();
            let slices = Vec::from_iter(numbered.map(|(at, (from, length))| (*from, from + length, at.to_string())));
            let mut entries = Entries::default();
            entries.slices((1, 1), &slices);
            let read = |line: &String| {
                let entry: Value = serde_json::from_str(line).unwrap();
                let [from, length] = ["ts", "dur"].map(|key| entry[key].as_u64().unwrap());
                (from, from + length, entry["name"].as_str().unwrap().to_owned())
            };
            let parts = Vec::from_iter(entries.lines.iter().map(read));
            for (one, other) in parts.iter().flat_map(|one| parts.iter().map(move |other| (one, other))) {
                prop_assert!(!(one.0 < other.0 && other.0 < one.1 && one.1 < other.1), "{one:?} {other:?}");
            }
            for (from, to, name) in slices {
                let own = parts.iter().filter(|it| it.2 == name);
                prop_assert_eq!(own.map(|it| it.1 - it.0).sum::<u64>(), to - from);
            }
        }
    }
}
