//! The experiment for which Glockwork exists: the group `ring` under one policy after another. `fs-node demo` runs it on
//! a cluster of its own, and `dlm workload --experiment` on any cluster.
//!
//! Each run is a numbered *part*. By default, the parts follow gfs2's history: its old deadlock, today's livelock, the
//! proposed fix, Glockwork's variant, and that variant with Glockwork's own hold rule.

mod deadlock;
mod figures;
mod text;

use dlm_admin::nodes::{Group, HoldRule, Policy};
use dlm_locks::Servers;
use glockwork_runs::limits::RUN_SECONDS_MAX;
use glockwork_runs::{Run, Settings};

pub use self::deadlock::Deadlock;
pub use self::figures::Figures;
pub use self::text::{describe, introduction, table, verification};
use crate::coordinator::Plan;
use crate::display::Display;
use crate::error::WorkloadError;

/// The policies of the default parts.
const HISTORY: [Policy; 4] = [
    Policy::Block,
    Policy::Nofault,
    Policy::TryCycle,
    Policy::Ordered,
];

/// The default one-way delay of the slow link. Linux's gfs2 was measured to livelock at this delay.
const SLOW_LINK_US: u64 = 5000;

/// The default duration of a part.
const SECONDS: u64 = 3;

/// A run that is expected to deadlock may take this many times its duration. It ends as soon as it does deadlock.
const DEADLOCK_WAIT_FACTOR: u64 = 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Experiment {
    /// The policies to run. Empty selects the default parts.
    pub policies: Vec<Policy>,
    pub rounds: u64,
    /// The user's settings, which apply to all parts.
    pub settings: Settings,
}

impl Experiment {
    /// Returns how many nodes the ring needs, which is also its default size.
    #[must_use]
    pub(crate) fn nodes_min(&self) -> usize {
        self.settings.mappings.unwrap_or(1) + 1
    }

    /// Returns whether the experiment has a part for `policy`.
    #[must_use]
    pub fn runs(&self, policy: Policy) -> bool {
        match self.policies.is_empty() {
            true => HISTORY.contains(&policy),
            false => self.policies.contains(&policy),
        }
    }

    /// Lists the number and the settings of each part, for all rounds.
    #[must_use]
    pub fn parts(&self) -> Vec<(usize, Settings)> {
        let part = |policy: Policy, rule| {
            self.settings.or(&Settings {
                policy: Some(policy),
                group: Some(Group::Ring),
                seconds: Some(SECONDS),
                hold_rule: Some(rule),
                delay_us: Some(if policy.may_deadlock() {
                    0
                } else {
                    SLOW_LINK_US
                }),
                ..Settings::default()
            })
        };
        let policies = Policy::ALL.into_iter().filter(|&policy| self.runs(policy));
        let mut round = Vec::from_iter(policies.map(|policy| part(policy, HoldRule::Gfs2)));
        if self.settings.hold_rule.is_none() && self.runs(Policy::Ordered) {
            round.push(part(Policy::Ordered, HoldRule::Turns));
        }
        let numbered = |_| (1..).zip(round.clone());
        (0..self.rounds).flat_map(numbered).collect()
    }
}

/// Runs workloads on a cluster's nodes, without faults, a trace or any output but a progress line.
#[derive(Debug)]
pub struct Coordinator(Plan);

impl Coordinator {
    /// `nodes` has the nodes' names, or their number.
    #[must_use]
    pub fn new(servers: Servers, lockspace: String, nodes: Vec<String>) -> Self {
        let mut display = Display::new();
        display.shows_events = false;
        Self(Plan {
            servers,
            lockspace,
            nodes,
            settings: Settings::default(),
            policies: Vec::new(),
            keeps_deadlock: false,
            scenario: None,
            control: None,
            trace_events_max: None,
            display,
        })
    }

    /// Runs one workload, and verifies its data. Returns `None` if `interrupt` completes first.
    ///
    /// # Errors
    /// [`WorkloadError`] if the workload cannot start.
    pub async fn measure(
        &self,
        mut settings: Settings,
        interrupt: impl Future<Output = ()>,
    ) -> Result<Option<(Figures, Run)>, WorkloadError> {
        if settings.policy.is_some_and(Policy::may_deadlock)
            && settings.group != Some(Group::SameFile)
        {
            let longer = |seconds: u64| RUN_SECONDS_MAX.min(seconds * DEADLOCK_WAIT_FACTOR);
            settings.seconds = settings.seconds.map(longer);
        }
        let choice = |policy| crate::policies::Choice { node: None, policy };
        let plan = Plan {
            policies: Vec::from_iter(settings.policy.map(choice)),
            settings,
            ..self.0.clone()
        };
        let ended = Box::pin(plan.run(interrupt)).await?;
        let (run, graph) = ended.run;
        let figures = Figures::of(&run, graph.as_ref().and_then(Deadlock::widest));
        Ok((!ended.interrupted).then_some((figures, run)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(policies: &[Policy], rounds: u64, settings: Settings) -> String {
        let experiment = Experiment {
            policies: policies.to_vec(),
            rounds,
            settings,
        };
        let line = |(number, part): (usize, Settings)| {
            let (policy, rule) = (part.policy.unwrap(), part.hold_rule.unwrap().name());
            format!("{number} {policy} {rule} {}", part.delay_us.unwrap())
        };
        Vec::from_iter(experiment.parts().into_iter().map(line)).join(", ")
    }

    #[test]
    fn the_default_has_five_parts_and_the_users_settings_apply_to_all() {
        assert_eq!(
            parts(&[], 1, Settings::default()),
            "1 block gfs2 0, 2 nofault gfs2 5000, 3 try-cycle gfs2 5000, 4 ordered gfs2 5000, 5 ordered turns 5000"
        );
        let settings = Settings {
            hold_rule: Some(HoldRule::Turns),
            delay_us: Some(7),
            ..Settings::default()
        };
        assert_eq!(
            parts(&[Policy::Escalate, Policy::Ordered], 2, settings),
            "1 ordered turns 7, 2 escalate turns 7, 1 ordered turns 7, 2 escalate turns 7"
        );
    }
}
