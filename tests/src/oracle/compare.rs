//! Compares our lock manager with recordings of Linux' `fs/dlm`. It replays each recorded *scenario*, a series of lock
//! operations (*steps*), and reports the answers that differ. A recording names each lock by a *tag*.
//!
//! A recording groups a step's events by client, not by time, but keeps the kernel's order for each lock. So two
//! answers agree if they have the same return value and, for every lock, the same sequence of events.

use std::collections::BTreeMap;
use std::fmt;

use super::language::Operation;
use super::recording::Scenario;
use super::{Event, Kernel, What};

/// A step whose answer differs from the recording.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{scenario}, step {step}: {operation}\n  expected: {expected}\n  got:      {got}")]
pub struct Disagreement {
    pub scenario: String,
    pub step: u64,
    pub operation: String,
    /// The recorded answer.
    pub expected: String,
    /// The answer in the replay.
    pub got: String,
}

/// The results of a recording's scenarios.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Scenarios in which every step agreed.
    pub passed: usize,
    /// Scenarios in which a step disagreed.
    pub failed: usize,
    /// The steps that disagreed, in order.
    pub disagreements: Vec<Disagreement>,
}

/// Replays scenarios, each on a lock manager of its own.
pub fn replay<K: Kernel>(scenarios: &[Scenario], mut fresh: impl FnMut() -> K) -> Outcome {
    let mut outcome = Outcome::default();
    for scenario in scenarios {
        let disagreements = replay_one(scenario, &mut fresh());
        if disagreements.is_empty() {
            outcome.passed += 1;
        } else {
            outcome.failed += 1;
            outcome.disagreements.extend(disagreements);
        }
    }
    outcome
}

fn replay_one(scenario: &Scenario, kernel: &mut impl Kernel) -> Vec<Disagreement> {
    let mut disagreements = Vec::new();
    for step in &scenario.steps {
        if step.no_blocking_callbacks {
            kernel.step(&Operation::NoBlockingCallbacks);
        }
        let (ret, events) = kernel.step(&step.operation);
        let expected = ComparedReply::new(&step.ret, &step.events);
        let got = ComparedReply::new(ret, &events);
        if expected != got {
            disagreements.push(Disagreement {
                scenario: scenario.name.clone(),
                step: step.number,
                operation: step.text.clone(),
                expected: expected.to_string(),
                got: got.to_string(),
            });
        }
    }
    disagreements
}

/// An answer with its events grouped by client and tag, for comparison.
#[derive(Debug, PartialEq, Eq)]
pub struct ComparedReply<'a> {
    ret: &'a str,
    events: BTreeMap<(u64, &'a str), Vec<&'a What>>,
}

impl<'a> ComparedReply<'a> {
    #[must_use]
    pub fn new(ret: &'a str, list: &'a [Event]) -> Self {
        let mut events: BTreeMap<_, Vec<&What>> = BTreeMap::new();
        for event in list {
            let lock = (event.client, event.tag.as_str());
            events.entry(lock).or_default().push(&event.what);
        }
        Self { ret, events }
    }
}

impl fmt::Display for ComparedReply<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.ret)?;
        for ((client, tag), events) in &self.events {
            write!(f, "; client {client} {tag}:")?;
            for event in events {
                write!(f, " {event}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blocking { mode } => write!(f, "bast({mode})"),
            Self::Completion {
                status,
                flags,
                value,
            } => {
                write!(f, "ast({status}")?;
                for flag in flags {
                    write!(f, " {flag}")?;
                }
                if let Some(value) = value {
                    write!(f, " lvb={value:?}")?;
                }
                f.write_str(")")
            }
        }
    }
}
