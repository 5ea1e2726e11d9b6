//! The text reports of `dlm workload`: a table of results, a table of locking costs, the events and a summary. Lines
//! are at most [`COLUMNS_MAX`] wide, unless a name or an error message is too long.

mod comparison;
mod events;
mod sentences;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use glockwork_common::table::Table;

pub use self::comparison::comparison;
use self::events::shorten_name;
use crate::conditions;
use crate::config::Config;
use crate::exec::{ExecRun, deadlock_us};
use crate::humanize::{at, counted, date, ms, one_line, short, workload};
use crate::node::NodeRun;
use crate::rounds::median_and_range;
use crate::run::Run;
use crate::summary::Summary;

/// How wide a report is.
pub const COLUMNS_MAX: usize = 100;

/// The two-line column heads of the results table. A *stall* is the longest gap between a node's operations.
const RESULT_HEADS: [&str; 12] = [
    "<",
    ">\nops",
    ">\nops/s",
    ">share\n%",
    ">p50\nms",
    ">p90\nms",
    ">p99\nms",
    ">p99.9\nms",
    ">max\nms",
    ">stall\nms",
    ">data\nerrors",
    ">I/O\nerrors",
];

/// The column heads of the costs table. In a *lock cycle* a task drops its locks and retakes them in order. The
/// *exclusion checks* are the grants to the *witness* tasks, which compete for one lock to check mutual exclusion.
const COST_HEADS: [&str; 10] = [
    "<",
    ">\nretries",
    ">failed\ntrylocks",
    ">lock\ncycles",
    ">cycles\nmax/op",
    ">\nbounced",
    ">fall-\nbacks",
    ">inter-\nrupted",
    ">msgs\nper op",
    ">exclusion\nchecks",
];

/// Formats the settings, or returns an empty string if none are known.
fn settings(settings: &conditions::Named) -> String {
    conditions::sentence(settings).map_or_else(String::new, |it| wrapped(&it))
}

/// Formats the report of one run.
#[must_use]
pub fn run(run: &Run) -> String {
    let config = &run.config;
    let mut text = format!("{} under {}", config.group, run.policy_name());
    if let Some(scenario) = &config.scenario {
        text += &format!(", scenario {}", one_line(scenario));
    }
    text += &format!(
        "\n{}\n{}\n",
        details(config, run.elapsed_us),
        settings(&run.conditions.merged())
    );
    let mut tables = Tables::new();
    for node in &run.nodes {
        tables.add_node(node);
    }
    tables.add_total("all", run);
    text += &tables.render();
    text.push_str(&events::events_and_recoveries(run));
    text.push_str(&events::deadlock(run));
    text.push('\n');
    for sentence in sentences::of(run) {
        text.push_str(&wrapped(&sentence));
    }
    text
}

fn details(config: &Config, elapsed_us: u64) -> String {
    format!(
        "{}\nbegan {}, ran {} of {} s, {}, version {}",
        workload(config),
        date(config.began_unix_s)
            .replace('T', " ")
            .replace('Z', " UTC"),
        at(elapsed_us).trim_end_matches(" s"),
        config.seconds,
        counted(config.servers as u64, "server"),
        one_line(&config.version),
    )
}

/// The table of results and the table of locking costs, which have the same rows.
struct Tables {
    results: Table,
    costs: Table,
}

impl Tables {
    fn new() -> Self {
        Self {
            results: Table::new(&RESULT_HEADS),
            costs: Table::new(&COST_HEADS),
        }
    }

    fn add_node(&mut self, node: &NodeRun) {
        let (name, summary) = (shorten_name(&node.name), &node.summary);
        let share = format!("{:.0}", node.share * 100.);
        let errors = summary.data_errors.count;
        let results = result_cells(&name, summary, share, node.stall_us, errors);
        self.results.row(results);
        self.costs
            .row(cost_cells(&name, summary, node.witness.grants));
    }

    /// Adds a row for a whole run, with the range of its nodes' shares and their longest stall.
    fn add_total(&mut self, name: &str, run: &Run) {
        let shares = || run.nodes.iter().map(|node| node.share * 100.);
        let least = shares().reduce(f64::min).unwrap_or_default();
        let most = shares().reduce(f64::max).unwrap_or_default();
        let share = format!("{least:.0}-{most:.0}");
        let stalls = run.nodes.iter().map(|node| node.stall_us);
        let stall_us = stalls.max().unwrap_or_default();
        let checks = run.nodes.iter().map(|node| node.witness.grants).sum();
        let results = result_cells(name, &run.total, share, stall_us, run.data_errors());
        self.results.row(results);
        self.costs.row(cost_cells(name, &run.total, checks));
    }

    fn render(&self) -> String {
        format!("{}\n{}", self.results, self.costs)
    }
}

fn result_cells(
    name: &str,
    summary: &Summary,
    share: String,
    stall_us: u64,
    data_errors: u64,
) -> Vec<String> {
    vec![
        name.into(),
        short(summary.ops),
        short(summary.ops_per_s.round() as u64),
        share,
        ms(summary.p50_us),
        ms(summary.p90_us),
        ms(summary.p99_us),
        ms(summary.p999_us),
        ms(summary.max_us),
        ms(stall_us),
        short(data_errors),
        short(summary.io_errors.count),
    ]
}

fn cost_cells(name: &str, summary: &Summary, checks: u64) -> Vec<String> {
    vec![
        name.into(),
        short(summary.retries),
        short(summary.trylock_failed),
        short(summary.lock_cycles),
        summary.lock_cycles_max.to_string(),
        short(summary.bounced),
        short(summary.fallbacks),
        short(summary.interrupted),
        format!("{:.1}", summary.lock_messages_per_op),
        short(checks),
    ]
}

/// Wraps a sentence to the report's width, and indents the continuation lines.
fn wrapped(sentence: &str) -> String {
    let mut text = String::new();
    let mut column = 0;
    for word in sentence.split_whitespace().map(one_line) {
        let wide = word.chars().count();
        if column > 0 && column + 1 + wide > COLUMNS_MAX {
            text.push_str("\n  ");
            column = 2;
        } else if column > 0 {
            text.push(' ');
            column += 1;
        }
        text.push_str(&word);
        column += wide;
    }
    text.push('\n');
    text
}

/// The lines of output that are shown per start of the program, so that the output of four nodes fits on one screen.
const LINES_SHOWN_MAX: usize = 10;

/// Formats the report of a run of the user's program (`--exec`), with the last lines of output of each start.
#[must_use]
pub fn exec(run: &ExecRun) -> String {
    exec_with_lines(run, LINES_SHOWN_MAX)
}

pub(crate) fn exec_with_lines(run: &ExecRun, lines_max: usize) -> String {
    let command = Vec::from_iter(run.command.lines().map(one_line));
    let mut text = format!("$ {}\n", command.join("\n> "));
    if let Some(policy) = &run.policy {
        text += &format!("under {policy}\n");
    }
    if let Some(scenario) = &run.scenario {
        text += &format!("scenario {}\n", one_line(scenario));
    }
    text += &settings(&run.conditions.merged());
    for attempt in &run.attempts {
        let (from, to) = (at(attempt.from_us), at(attempt.to_us));
        let lost = if attempt.session_lost {
            "; the node lost its session"
        } else {
            ""
        };
        let (node, ending) = (one_line(&attempt.node), attempt.ending());
        text += &format!("\n{node}, {from} to {to}: {ending}{lost}\n");
        let skipped = attempt.output.lines().count().saturating_sub(lines_max);
        if skipped > 0 || attempt.output_dropped_bytes > 0 {
            text.push_str("  …\n");
        }
        for line in attempt.output.lines().skip(skipped) {
            text += &format!("  {}\n", one_line(line));
        }
    }
    text += &events::list(&run.events, 0, "exec.json");
    text.push('\n');
    for finding in &run.findings {
        text += &format!("{}\n", one_line(finding));
    }
    if run.clean && deadlock_us(&run.events).is_some() {
        return text + "The run ended in a deadlock, which this policy does not prevent.\n";
    }
    if run.clean {
        return text + "The program exited with 0 unless a fault ended it. The run was clean.\n";
    }
    let reasons = counted(run.findings.len() as u64, "reason");
    text + &format!("The run was not clean, for {reasons}; see above.\n")
}

/// Formats a table of one program's runs under several policies, and the whole report of each that was not clean.
#[must_use]
pub fn exec_comparison(runs: &[ExecRun]) -> String {
    let mut table = Table::new(&[
        "<",
        ">\nresult",
        ">\nran",
        ">direct\nI/Os",
        ">slowest to\nfastest",
        ">\nretries",
        ">lock\ncycles",
        ">cycles\nmax/op",
        ">fall-\nbacks",
        ">\nbounced",
        ">\nbuffered",
    ]);
    let mut text = String::new();
    for run in runs {
        let result = match (run.clean, deadlock_us(&run.events)) {
            (false, _) => "not clean",
            (true, Some(_)) => "deadlocked",
            (true, None) => "finished",
        };
        let ran_us = run.attempts.iter().map(|it| it.to_us).max().unwrap_or(0);
        let mut row = vec![
            run.policy.clone().unwrap_or_default(),
            result.into(),
            at(ran_us),
        ];
        row.extend(exec_cells(run).unwrap_or_else(|| ["-"; 6].map(String::from)));
        row.extend([1, 3].map(|route| routed(run, route).map_or_else(|| "-".into(), short)));
        table.row(row);
        text.extend((!run.clean).then(|| exec(run) + "\n"));
    }
    text += &table.to_string();
    text += &exec_medians(runs);
    text += &exec_settings(runs);
    if runs
        .iter()
        .flat_map(|run| &run.attempts)
        .any(|it| it.session_lost)
    {
        text += "The counts leave out the attempts that a fault ended.\n";
    }
    // Only the programs know why their I/Os were buffered.
    let attempts = runs.iter().flat_map(|run| &run.attempts);
    let lines = attempts.flat_map(|it| it.output.lines());
    let advice = lines.filter(|line| line.contains("is buffered, so the policy does not apply"));
    for line in BTreeSet::from_iter(advice) {
        text += &wrapped(line);
    }
    text
}

/// Formats the settings of a program's runs. A setting that differs lists the runs that have each value.
fn exec_settings(runs: &[ExecRun]) -> String {
    let all = Vec::from_iter(runs.iter().map(|run| run.conditions.merged()));
    let policies = || {
        runs.iter()
            .map(|run| run.policy.as_deref().unwrap_or_default())
    };
    let values = |name: &String| {
        let values = policies().zip(all.iter().map(|it| it.get(name)));
        (name.clone(), conditions::by_value(values, "in"))
    };
    settings(&all.iter().flat_map(|it| it.keys()).map(values).collect())
}

/// Formats the median number of direct I/Os of each policy that ran more than once.
fn exec_medians(runs: &[ExecRun]) -> String {
    let mut text = String::new();
    for policy in BTreeSet::from_iter(runs.iter().filter_map(|run| run.policy.as_ref())) {
        let rounds = || {
            runs.iter()
                .filter(|run| run.policy.as_ref() == Some(policy))
        };
        let finished = || rounds().filter(|run| deadlock_us(&run.events).is_none());
        let ios = |run: &ExecRun| {
            run.attempts
                .iter()
                .filter_map(|it| Some(it.counts()?[0]))
                .sum()
        };
        let [median, range] = median_and_range(finished().map(ios), short);
        let (all, finished) = (rounds().count(), finished().count());
        if all > 1 && finished > 0 {
            text += &format!(
                "{policy}: a median of {median} direct I/Os ({range}) in the {finished} of {all} rounds that finished.\n"
            );
        }
    }
    text
}

/// Sums the I/Os that took one path, such as direct or buffered, if any attempt has reported these counts.
fn routed(run: &ExecRun, route: usize) -> Option<u64> {
    let counts = run
        .attempts
        .iter()
        .filter_map(|it| Some(it.routes()?[route]));
    counts.reduce(u64::saturating_add)
}

fn exec_cells(run: &ExecRun) -> Option<[String; 6]> {
    let column = |at: usize| {
        run.attempts
            .iter()
            .filter_map(move |it| Some(it.counts()?[at]))
    };
    let [ios, retries, cycles, fallbacks] = [0, 1, 2, 4].map(|at| short(column(at).sum()));
    let mut by_node = BTreeMap::<_, u64>::new();
    for attempt in &run.attempts {
        *by_node.entry(&attempt.node).or_default() += attempt.counts().map_or(0, |it| it[0]);
    }
    let (least, most) = (*by_node.values().min()?, *by_node.values().max()?);
    let share = match column(0).count() == run.attempts.len() && by_node.len() > 1 && most > 0 {
        true => format!("{:.2}", least as f64 / most as f64),
        false => "-".into(),
    };
    Some([
        ios,
        share,
        retries,
        cycles,
        short(column(3).max()?),
        fallbacks,
    ])
}
