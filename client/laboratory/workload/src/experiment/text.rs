//! The experiment's report: an introduction, a paragraph for each part, and the table.

use dlm_admin::nodes::{HoldRule, Policy};
use glockwork_common::table::Table;
use glockwork_runs::outcome::RunOutcome;
use glockwork_runs::{Config, counted};

use super::figures::Figures;

/// Describes what the nodes of a ring do.
#[must_use]
pub fn introduction(config: &Config) -> String {
    let verb = match config.reads_percent {
        0 => "write",
        100 => "read",
        _ => "read and write",
    };
    let mapped = match (config.nodes.len(), config.mappings.unwrap_or(1)) {
        (2, _) => "the other node's file".into(),
        (_, 1) => "the next node's file".into(),
        (_, mappings) => format!("the next {mappings} nodes' files"),
    };
    format!(
        "{} nodes each {verb} their own file with direct I/O. The buffer is a memory mapping of {mapped}.\n\
         An I/O holds its own file's glock (cluster lock), and a page fault on its buffer needs another file's glock.\n\
         The nodes run Glockwork's code. With the hold rule gfs2, they imitate how the kernel holds and releases glocks.",
        config.nodes.len()
    )
}

/// Returns a part's name, and what its nodes do.
const fn title_and_method(part: &Figures) -> (&'static str, &'static str) {
    match (part.policy, part.hold_rule) {
        (Policy::Nofault, Some(HoldRule::Turns)) => ("limited retries", part.policy.method()),
        (Policy::Ordered, Some(HoldRule::Turns)) => (
            "our default",
            "As in our variant, and the nodes also get their glocks for alternating time slices.",
        ),
        (policy, _) => (policy.title(), policy.method()),
    }
}

fn rule(part: &Figures) -> &'static str {
    part.hold_rule.map_or("mixed", HoldRule::name)
}

const fn noun(part: &Figures) -> &'static str {
    if part.has_reads { "operation" } else { "write" }
}

/// Describes part `number` and its result.
#[must_use]
pub fn describe(number: usize, part: &Figures) -> String {
    let (title, method) = title_and_method(part);
    let (policy, rule, delay) = (part.policy, rule(part), part.delay.describe());
    let mut lines = vec![method.to_owned(), result(part)];
    lines.extend(part.errors.iter().cloned());
    let mut text = format!(
        "\n{number}. {title} (policy {policy}, hold rule {rule}, {delay})\n   {}",
        lines.join("\n").replace('\n', "\n   ")
    );
    if let Some(deadlock) = &part.deadlock {
        text = format!("{text}\n{}", deadlock.text);
    }
    text
}

fn result(part: &Figures) -> String {
    let noun = noun(part);
    let lead = match part.outcome {
        RunOutcome::Deadlock => return format!("DEADLOCK after {}:", counted(part.ops, noun)),
        RunOutcome::Livelock => {
            return format!(
                "LIVELOCK: no {noun} completed for {:.1} s, because the nodes kept invalidating each other's buffers.\n\
                 The nodes retried {} times, and one {noun} {} times in a row.",
                part.stalled_us as f64 / 1e6,
                part.retries,
                part.retries_in_a_row,
            );
        }
        RunOutcome::Starvation => "Progress, but a node starves",
        RunOutcome::Progress => "Progress",
    };
    let mut each = Vec::from_iter(part.node_ops.iter().map(u64::to_string));
    let last = each.pop().unwrap_or_default();
    let cost = match part.lock_cycles_max {
        0 => format!("The nodes retried {} times", part.retries),
        most => format!(
            "No {noun} needed more than {}",
            counted(most.into(), "lock cycle")
        ),
    };
    let fallbacks = match part.fallbacks {
        0 => String::new(),
        count => format!(
            "\n{} reached our limit on retries, and gave up direct I/O.",
            counted(count, noun)
        ),
    };
    format!(
        "{lead}: the nodes completed {} and {last} {noun}s.\n{cost}, and the slowest took {:.1} s.{fallbacks}",
        each.join(", "),
        part.max_us as f64 / 1e6
    )
}

/// Says whether the data of all runs was verified.
#[must_use]
pub fn verification<'a>(mut runs: impl Iterator<Item = &'a Figures>) -> &'static str {
    match runs.all(|run| run.clean) {
        true => "Data verified: no errors during or after any run.",
        false => "Some runs had errors, or their data was not verified; see above.",
    }
}

/// Formats the table with which the experiment ends. The rounds of a part share a row.
#[must_use]
pub fn table(parts: &[Figures]) -> String {
    let unit = parts.first().map_or("write", noun).to_owned() + "s";
    let mut table = Table::new(&[
        "<",
        "<\npolicy",
        "<hold\nrule",
        "<link\ndelay",
        "<\nresult",
        &format!(">{unit}\nper second"),
        ">slowest node\n/ fastest",
        ">lock cycles\nat most",
    ]);
    let key = |part: &Figures| (part.policy, part.hold_rule);
    let mut note = "";
    for (at, part) in parts.iter().enumerate() {
        if parts[..at].iter().any(|earlier| key(earlier) == key(part)) {
            note = "The results, rates and shares are the medians of the rounds.";
        } else {
            let rounds = parts.iter().filter(|other| key(other) == key(part));
            table.row(row(&Vec::from_iter(rounds)));
        }
    }
    format!("{table}{note}").trim_end().to_owned()
}

fn row(rounds: &[&Figures]) -> [String; 8] {
    let median = |of: fn(&Figures) -> f64| {
        let mut all = Vec::from_iter(rounds.iter().map(|round| of(round)));
        all.sort_by(f64::total_cmp);
        all[(all.len() - 1) / 2]
    };
    let mut outcomes = Vec::from_iter(rounds.iter().map(|round| round.outcome));
    outcomes.sort_unstable();
    let outcome = outcomes[outcomes.len() / 2];
    let mut result = match outcome {
        RunOutcome::Starvation => "progress, a node starves".into(),
        other => other.to_string(),
    };
    let alike = outcomes.iter().filter(|&&other| other == outcome).count();
    if alike < rounds.len() {
        result += &format!(" ({alike} of {})", rounds.len());
    }
    let below = |limit: RunOutcome, text: String| if outcome < limit { text } else { "-".into() };
    let cycles = rounds.iter().map(|round| round.lock_cycles_max).max();
    [
        title_and_method(rounds[0]).0.to_owned(),
        rounds[0].policy.to_string(),
        rule(rounds[0]).to_owned(),
        rounds[0].delay.to_string(),
        result,
        below(
            RunOutcome::Deadlock,
            format!("{:.0}", median(|it| it.ops_per_s)),
        ),
        below(
            RunOutcome::Livelock,
            format!("{:.2}", median(|it| it.share)),
        ),
        below(RunOutcome::Livelock, cycles.unwrap_or(0).to_string()),
    ]
}
