//! The raw data that the coordinator (`dlm workload`) records during a workload run on the filesystem nodes. Nodes
//! report their operation counts in *intervals* of 0.1 s.

use dlm_admin::nodes::{Errors, INTERVAL_US, Progress, WorkloadResult};
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::event::Event;
use crate::limits::LIFE_INTERVALS_MAX;

/// The input of [`Run::of`](crate::Run::of).
#[derive(Clone, Debug, PartialEq)]
pub struct Observations {
    pub config: Config,
    /// The time from the start to the last result.
    pub elapsed_us: u64,
    /// Each node, in the order of the indexes.
    pub nodes: Vec<NodeSeen>,
    /// In any order.
    pub events: Vec<Event>,
    pub deadlock: Option<Deadlock>,
    /// The errors that nodes found when they verified earlier writes, at the end or before a restart. `None` if no
    /// verification ran.
    pub checked: Option<Errors>,
}

impl Observations {
    #[must_use]
    pub const fn new(config: Config) -> Self {
        Self {
            config,
            elapsed_us: 0,
            nodes: Vec::new(),
            events: Vec::new(),
            deadlock: None,
            checked: None,
        }
    }
}

/// Tasks that waited for each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadlock {
    /// When it was found, in microseconds from the run's start.
    pub at_us: u64,
    /// The cycle, one line per wait. The blocker in each line is the waiter in the next.
    pub edges: Vec<String>,
}

/// The observations of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeSeen {
    pub name: String,
    /// In order of time.
    pub lives: Vec<Life>,
}

impl NodeSeen {
    /// Counts the operations of all lives so far.
    #[must_use]
    pub fn ops(&self) -> u64 {
        self.lives.iter().map(Life::ops).sum()
    }
}

/// One span of a node's work, from its start until its result or the loss of its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Life {
    pub(crate) from_us: u64,
    pub(crate) ops: Vec<u32>,
    pub(crate) end: LifeEnd,
}

/// How a life ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LifeEnd {
    /// The node is still running.
    Open,
    /// The node reported its result.
    Reported(Box<WorkloadResult>),
    /// The node was lost. The time counts from the run's start.
    Lost { at_us: u64, why: String },
}

impl Life {
    /// Starts a life at `from_us` after the run's start.
    #[must_use]
    pub const fn new(from_us: u64) -> Self {
        Self {
            from_us,
            ops: Vec::new(),
            end: LifeEnd::Open,
        }
    }

    /// Records a progress report. Overwrites known intervals, because the previous report's last interval was
    /// incomplete.
    pub fn progress(&mut self, progress: &Progress) {
        let first = usize::try_from(progress.first).unwrap_or(usize::MAX);
        for (number, &ops) in progress.ops.iter().enumerate() {
            let at = first.saturating_add(number);
            if at >= LIFE_INTERVALS_MAX {
                return;
            }
            if at >= self.ops.len() {
                self.ops.resize(at + 1, 0);
            }
            self.ops[at] = ops;
        }
    }

    /// Returns the interval from which to resume after a reconnect.
    #[must_use]
    pub const fn next_interval(&self) -> u64 {
        (self.ops.len() as u64).saturating_sub(1)
    }

    /// Records the node's result, without its list of written contents.
    pub fn ended(&mut self, mut result: WorkloadResult) {
        result.ledgers = Vec::new();
        self.end = LifeEnd::Reported(Box::new(result));
    }

    /// Records the node's loss at `at_us` after the run's start. Only its operation counts remain.
    pub fn lost(&mut self, at_us: u64, why: impl Into<String>) {
        let why = why.into();
        self.end = LifeEnd::Lost { at_us, why };
    }

    /// Returns whether the life has neither ended nor been lost.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        matches!(self.end, LifeEnd::Open)
    }

    #[must_use]
    pub fn result(&self) -> Option<&WorkloadResult> {
        match &self.end {
            LifeEnd::Reported(result) => Some(result),
            LifeEnd::Open | LifeEnd::Lost { .. } => None,
        }
    }

    /// Returns the end time, counted from the run's start.
    pub(crate) fn to_us(&self) -> u64 {
        let heard_us = self.from_us + self.ops.len() as u64 * INTERVAL_US;
        match &self.end {
            LifeEnd::Open => heard_us,
            LifeEnd::Reported(result) => self.from_us + result.tally.elapsed_us,
            LifeEnd::Lost { at_us, .. } => (*at_us).max(self.from_us),
        }
    }

    /// Counts the operations. Without a result, sums the reported intervals.
    pub(crate) fn ops(&self) -> u64 {
        self.result().map_or_else(
            || self.ops.iter().map(|&ops| u64::from(ops)).sum(),
            |result| result.tally.ops,
        )
    }
}
