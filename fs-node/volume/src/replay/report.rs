//! The result of replaying a volume's journals, as text and as JSON.

use std::fmt;

use fs_core::gfs2::journal;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Each journal, by number.
    pub journals: Vec<JournalReport>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalReport {
    pub journal: usize,
    pub state: JournalState,
    /// The sequence number of the newest header before the replay.
    pub sequence: u64,
    /// The number of log flushes that were replayed. Each ends with a header.
    pub flushes: u32,
    /// Block copies found in those flushes.
    pub found: u32,
    /// How many of those copies were later revoked.
    pub revoked: u32,
    /// Blocks that the replay restores.
    pub blocks: usize,
}

/// A journal's state after the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JournalState {
    /// There was nothing to do.
    Clean,
    /// The journal needs a replay, but this was a dry run.
    Dirty,
    Replayed,
}

impl Report {
    pub(super) fn new(replays: &[journal::Replay], dirty: JournalState) -> Self {
        let report = |(journal, replay): (usize, &journal::Replay)| JournalReport {
            journal,
            state: match replay.head.is_clean() {
                true => JournalState::Clean,
                false => dirty,
            },
            sequence: replay.head.sequence,
            flushes: replay.flushes,
            found: replay.found,
            revoked: replay.revoked,
            blocks: replay.blocks().count(),
        };
        Self {
            journals: replays.iter().enumerate().map(report).collect(),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for journal in &self.journals {
            writeln!(f, "{journal}")?;
        }
        Ok(())
    }
}

impl fmt::Display for JournalReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            sequence, flushes, ..
        } = self;
        let state = match self.state {
            JournalState::Clean => "clean",
            JournalState::Dirty => "dirty",
            JournalState::Replayed => "replayed",
        };
        write!(f, "journal{:<4} {state:<9} ", self.journal)?;
        if self.state == JournalState::Clean {
            return write!(f, "its last flush is {sequence}");
        }
        if *flushes == 0 {
            return write!(f, "only its node's statfs changes, as of flush {sequence}");
        }
        let first = sequence.saturating_sub(u64::from(*flushes) - 1);
        write!(
            f,
            "{} blocks, from flushes {first} to {sequence}; {} of {} copies were revoked",
            self.blocks, self.revoked, self.found
        )
    }
}
