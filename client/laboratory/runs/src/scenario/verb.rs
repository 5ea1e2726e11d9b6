//! The kinds of action in a *scenario*, a workload's fault schedule: each injects or undoes a fault on a filesystem
//! node or a lock server.

use std::fmt;

use crate::event::EventKind;

/// The name of the action that splits the cluster into groups.
pub(super) const SPLIT: &str = "split";

/// The effect of an action on its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verb {
    /// Partitions the target from the servers.
    Cut(Direction),
    /// Delays the traffic on the target's links to the servers.
    Slow {
        /// The affected direction.
        direction: Direction,
        /// The added latency in microseconds.
        delay_us: u64,
    },
    /// Restores the target's links.
    Heal,
    /// Kills the target's process.
    Kill,
    /// Starts the target, after a shutdown if it is running.
    Restart,
    /// Restarts the targeted nodes or servers one at a time, each after the previous one has recovered.
    RestartRolling,
    /// Stops the target's process.
    Pause,
    /// Continues the target's process.
    Resume,
    /// Makes every read and write of the target's volume hang.
    StallStore,
    /// Delays every read and write.
    SlowStore {
        /// The added latency in microseconds.
        delay_us: u64,
    },
    /// Makes every read and write fail.
    FailStore,
    /// Makes the target's volume work again.
    ReleaseStore,
}

/// The direction in which a link is partitioned or delayed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Direction {
    /// Both directions.
    #[default]
    Both,
    /// Traffic from the target.
    From,
    /// Traffic to the target.
    To,
}

impl Verb {
    /// The verbs' names in scenario files.
    pub(crate) const NAMES: [&'static str; 12] = [
        "cut",
        "slow",
        "heal",
        "kill",
        "restart",
        "restart-rolling",
        "pause",
        "resume",
        "stall-store",
        "slow-store",
        "fail-store",
        "release-store",
    ];

    /// Returns the verb's name in scenario files.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::RestartRolling => "restart-rolling",
            _ => self.event().name(),
        }
    }

    /// Returns the kind of event that records this action.
    #[must_use]
    pub const fn event(self) -> EventKind {
        match self {
            Self::Cut(_) => EventKind::Cut,
            Self::Slow { .. } => EventKind::Slow,
            Self::Heal => EventKind::Heal,
            Self::Kill => EventKind::Kill,
            Self::Restart | Self::RestartRolling => EventKind::Restart,
            Self::Pause => EventKind::Pause,
            Self::Resume => EventKind::Resume,
            Self::StallStore => EventKind::StallStore,
            Self::SlowStore { .. } => EventKind::SlowStore,
            Self::FailStore => EventKind::FailStore,
            Self::ReleaseStore => EventKind::ReleaseStore,
        }
    }

    /// Returns the verb that undoes this one, if there is one.
    #[must_use]
    pub const fn undone_by(self) -> Option<Self> {
        match self {
            Self::Cut(_) | Self::Slow { .. } => Some(Self::Heal),
            Self::Kill => Some(Self::Restart),
            Self::Pause => Some(Self::Resume),
            Self::StallStore | Self::SlowStore { .. } | Self::FailStore => Some(Self::ReleaseStore),
            Self::Heal
            | Self::Restart
            | Self::RestartRolling
            | Self::Resume
            | Self::ReleaseStore => None,
        }
    }

    /// Names the faults that this verb undoes, for the error message if none is active. A restart needs no active
    /// fault.
    pub(crate) const fn needs(self) -> Option<&'static str> {
        match self {
            Self::Heal => Some("cut or slow"),
            Self::Resume => Some("pause"),
            Self::ReleaseStore => Some("stall-store, slow-store or fail-store"),
            _ => None,
        }
    }

    /// Returns whether the verb applies only to nodes.
    pub(crate) const fn is_of_nodes(self) -> bool {
        matches!(
            self,
            Self::StallStore | Self::SlowStore { .. } | Self::FailStore | Self::ReleaseStore
        )
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl Direction {
    /// Returns the value of `one-way` in scenario files, or `None` for both directions.
    #[must_use]
    pub const fn name(self) -> Option<&'static str> {
        match self {
            Self::Both => None,
            Self::From => Some("from"),
            Self::To => Some("to"),
        }
    }
}
