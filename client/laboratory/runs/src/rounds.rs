//! Summarizes the rounds of a comparison. On a busy host, two runs with equal settings can differ tenfold, so a single
//! run of each policy proves little.

use std::fmt::Display;

use crate::run::Run;

/// The runs that have the same policies and the same settings.
pub(crate) struct Rounds<'r> {
    /// The policies. If other runs have the same policies but different settings, also the numbers of the runs.
    pub(crate) name: String,
    pub(crate) runs: Vec<&'r Run>,
}

impl<'r> Rounds<'r> {
    /// Groups the runs, in the order of their first rounds.
    pub(crate) fn of(all: &'r [Run]) -> Vec<Self> {
        let keys = Vec::from_iter(all.iter().map(|it| (it.policy_name(), it.settings())));
        let is_first = |&at: &usize| !keys[..at].contains(&keys[at]);
        let group = |first: usize| {
            let policy = &keys[first].0;
            let of_policy = Vec::from_iter((0..keys.len()).filter(|&at| keys[at].0 == *policy));
            let own = (1..)
                .zip(&of_policy)
                .filter(|&(_, &at)| keys[at] == keys[first]);
            let (numbers, runs): (Vec<String>, Vec<&Run>) = own
                .map(|(number, &at): (usize, _)| (number.to_string(), &all[at]))
                .unzip();
            let name = match runs.len() == of_policy.len() {
                true => policy.clone(),
                false => format!("{policy} {}", numbers.join(",")),
            };
            Self { name, runs }
        };
        (0..keys.len()).filter(is_first).map(group).collect()
    }

    /// Returns the rounds that did not deadlock. The figures of the others describe only a fraction of a second.
    pub(crate) fn completed(&self) -> impl Iterator<Item = &'r Run> {
        self.runs
            .iter()
            .copied()
            .filter(|run| run.deadlock.is_none())
    }

    /// Returns the round that a plot shows: a deadlocked round if there is one, and otherwise the round with the median
    /// rate.
    pub(crate) fn typical(&self) -> &'r Run {
        let mut runs = self.runs.clone();
        runs.sort_by(|one, other| one.total.ops_per_s.total_cmp(&other.total.ops_per_s));
        let deadlocked = runs.iter().find(|run| run.deadlock.is_some());
        deadlocked.unwrap_or(&runs[(runs.len() - 1) / 2])
    }
}

/// Formats the median of the values, and their range: `["250", "73-1061"]`. Both are `-` if there are no values.
pub(crate) fn median_and_range<T: Display>(
    values: impl Iterator<Item = u64>,
    format: impl Fn(u64) -> T,
) -> [String; 2] {
    let mut values = Vec::from_iter(values);
    values.sort_unstable();
    let (Some(&least), Some(&most)) = (values.first(), values.last()) else {
        return ["-".into(), "-".into()];
    };
    let median = values[(values.len() - 1) / 2].midpoint(values[values.len() / 2]);
    [
        format(median).to_string(),
        format!("{}-{}", format(least), format(most)),
    ]
}
