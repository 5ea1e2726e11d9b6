//! The text report that compares several runs. It states the runs' settings and how they differ, because a reader would
//! otherwise attribute every difference in the results to the direct-I/O policies.

use std::collections::BTreeSet;

use glockwork_common::table::Table;

use super::{Tables, details, sentences, settings, wrapped};
use crate::conditions::{Named, by_value};
use crate::humanize::{counted, ms, short};
use crate::rounds::{Rounds, median_and_range};
use crate::run::Run;

/// Formats a comparison: the settings, the medians of repeated runs, and a table row and the findings for each run.
#[must_use]
pub fn comparison(runs: &[Run]) -> String {
    let Some(first) = runs.first() else {
        return "There are no runs.\n".into();
    };
    let (config, names) = (&first.config, names(runs));
    let longest_us = runs.iter().map(|run| run.elapsed_us).max();
    let mut text = format!(
        "{}, {} compared\n",
        config.group,
        counted(runs.len() as u64, "run")
    );
    text += &format!("{}\n", details(config, longest_us.unwrap_or_default()));
    let differing = differences(runs, &names);
    let mut shared = first.conditions.merged();
    shared.retain(|name, _| !differing.contains_key(name));
    text += &settings(&shared);
    if !differing.is_empty() {
        text += "\nThe runs differ in these settings, and the lines above describe only the first run:\n";
        for (name, values) in differing {
            text += &wrapped(&format!("- {name}: {values}"));
        }
    }
    let rounds = Rounds::of(runs);
    if rounds.len() < runs.len() {
        text += &format!("\n{}", medians(&rounds));
    }
    let mut tables = Tables::new();
    for (run, name) in runs.iter().zip(&names) {
        tables.add_total(name, run);
    }
    text += &format!("\n{}\n", tables.render());
    for (run, name) in runs.iter().zip(&names) {
        for sentence in sentences::compared(run) {
            text.push_str(&wrapped(&format!("{name}: {sentence}")));
        }
    }
    text += &wrapped(sentences::data_of_all(runs));
    if rounds.len() == runs.len() {
        text += "The rates of single runs can vary widely; --rounds repeats the runs, and gives medians.\n";
    }
    text
}

/// Returns the settings that differ between the runs, each with the runs that have each value.
fn differences(runs: &[Run], names: &[String]) -> Named {
    let all = Vec::from_iter(runs.iter().map(Run::settings));
    let differs = |name: &&String| all.iter().any(|one| one.get(*name) != all[0].get(*name));
    let differing = BTreeSet::from_iter(all.iter().flat_map(Named::keys).filter(differs));
    let values = |name: &String| {
        let runs = names.iter().zip(&all);
        by_value(
            runs.map(|(run, settings)| (run.as_str(), settings.get(name))),
            "in",
        )
    };
    differing
        .into_iter()
        .map(|name| (name.clone(), values(name)))
        .collect()
}

fn medians(groups: &[Rounds<'_>]) -> String {
    let mut table = Table::new(&[
        "<",
        ">\nrounds",
        ">dead-\nlocked",
        ">ops/s\nmedian",
        ">ops/s\nrange",
        ">p99, ms\nmedian",
        ">p99, ms\nrange",
    ]);
    for rounds in groups {
        let (all, completed) = (rounds.runs.len(), || rounds.completed());
        let deadlocked = all - completed().count();
        let mut row = vec![rounds.name.clone(), all.to_string(), deadlocked.to_string()];
        let rates = completed().map(|run| run.total.ops_per_s.round() as u64);
        row.extend(median_and_range(rates, short));
        row.extend(median_and_range(
            completed().map(|run| run.total.p99_us),
            ms,
        ));
        table.row(row);
    }
    table.to_string()
}

/// Names each run after its locking policy, and numbers runs that share one.
pub(super) fn names(runs: &[Run]) -> Vec<String> {
    let of = Run::policy_name;
    let name = |(number, run): (usize, &Run)| {
        let before = runs[..number]
            .iter()
            .filter(|one| of(one) == of(run))
            .count();
        let several = runs.iter().filter(|one| of(one) == of(run)).count() > 1;
        if several {
            format!("{} {}", of(run), before + 1)
        } else {
            of(run)
        }
    };
    runs.iter().enumerate().map(name).collect()
}
