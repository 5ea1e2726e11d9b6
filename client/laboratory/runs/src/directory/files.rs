//! Builds the files in which the results of a workload run are saved: its JSON document, report, plots and *scenario*
//! (settings and fault schedule). A *comparison* is a set of runs; `exec` is a run of the user's own program.

use serde::{Deserialize, Serialize};

use crate::attachments::Attachments;
use crate::event::Event;
use crate::exec::ExecRun;
use crate::humanize::one_line;
use crate::run::{FORMAT, Run};
use crate::scenario::Scenario;
use crate::{conditions, plot, report, trace};

pub(super) const RUN: &str = "run.json";
pub(super) const COMPARISON: &str = "compare.json";
pub(super) const EXEC: &str = "exec.json";
const REPORT: &str = "report.txt";
const CONFIG: &str = "config.toml";
const SCENARIO: &str = "scenario.toml";
const DEADLOCK: &str = "deadlock.svg";
const TRACE: &str = "trace.json";

/// The contents of [`COMPARISON`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Parts {
    pub(super) format: u32,
    /// The directories of the runs, in their order.
    pub(super) runs: Vec<String>,
}

/// A file's name and contents.
pub(super) type Named = (&'static str, String);

pub(super) fn of_run(run: &Run, scenario: Option<&Scenario>) -> Vec<Named> {
    let mut files = vec![
        (RUN, json(run)),
        (REPORT, report::run(run)),
        (CONFIG, config(run, scenario)),
    ];
    files.extend(plot::run(run));
    files.extend(optional(&run.attachments, &run.events, scenario));
    files
}

pub(super) fn of_exec(run: &ExecRun, scenario: Option<&Scenario>) -> Vec<Named> {
    let mut files = vec![
        (EXEC, json(run)),
        (REPORT, report::exec_with_lines(run, usize::MAX)),
    ];
    files.extend(optional(&run.attachments, &run.events, scenario));
    files
}

/// Returns the files that not every run has.
fn optional(
    attachments: &Attachments,
    events: &[Event],
    scenario: Option<&Scenario>,
) -> impl Iterator<Item = Named> {
    let written = scenario.map(|scenario| (SCENARIO, scenario.text.clone()));
    let deadlock = attachments.deadlock_svg.clone().map(|svg| (DEADLOCK, svg));
    let recordings = attachments.recordings.as_ref();
    let trace = recordings.map(|recordings| (TRACE, trace::json(recordings, events)));
    [written, deadlock, trace].into_iter().flatten()
}

pub(super) fn of_comparison(runs: &[Run], parts: Vec<String>) -> Vec<Named> {
    let document = Parts {
        format: FORMAT,
        runs: parts,
    };
    let mut files = vec![
        (COMPARISON, json(&document)),
        (REPORT, report::comparison(runs)),
    ];
    files.extend(plot::comparison(runs));
    files
}

/// Returns a scenario that repeats this run. Details that a scenario cannot express are written as comments.
fn config(run: &Run, scenario: Option<&Scenario>) -> String {
    let (config, policies) = (&run.config, run.policies());
    let actions = scenario.map_or(&[][..], |scenario| &scenario.actions);
    let mut again = Scenario::of_run(config, actions);
    let mut comments = vec![
        format!(
            "This scenario repeats the run, which used a cluster of {} servers",
            config.servers
        ),
        format!(
            "with the nodes {}. Version {}.",
            config.nodes.join(", "),
            config.version
        ),
    ];
    if let Some(settings) = conditions::sentence(&run.conditions.merged()) {
        comments.push(format!("The cluster had these {settings}"));
    }
    if let Some(name) = &config.scenario {
        comments.push(format!(
            "It is the scenario {name} with all defaults filled in; {SCENARIO} is the original file."
        ));
    }
    if policies.iter().any(|&policy| policy != config.policy) {
        // Users paste this flag into a shell.
        let quoted = |node| shlex::try_quote(node).unwrap_or_default();
        let each = config.nodes.iter().zip(policies);
        let each = each.map(|(node, policy)| format!("{}={policy}", quoted(node)));
        comments.push(format!("Add --policy {}", Vec::from_iter(each).join(",")));
        again.settings.policy = None;
    }
    let lines = comments
        .iter()
        .map(|text| format!("# {}\n", one_line(text)));
    String::from_iter(lines) + "\n" + &again.to_toml()
}

/// Serializes to a single line: with a line for each interval's operation count, the file would be far too long.
fn json(document: &impl Serialize) -> String {
    serde_json::to_string(document).expect("plain data always serializes") + "\n"
}
