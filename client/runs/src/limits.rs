//! Limits on the size of runs, scenarios and documents.

use glockwork_proto::node::INTERVAL_US;

/// The longest run, in seconds: a day.
pub const RUN_SECONDS_MAX: u64 = 86_400;

/// The most intervals accepted from a node for one life: those of the longest run, plus 50% for work that ends late.
pub const LIFE_INTERVALS_MAX: usize = (RUN_SECONDS_MAX * 1_000_000 / INTERVAL_US) as usize / 2 * 3;

/// The most intervals of a node in a document: an hour of tenths of a second. Longer runs have longer intervals.
pub const INTERVALS_MAX: usize = 36_000;

/// The most events in a document; the rest are only counted. A longer list would not be read.
pub const EVENTS_MAX: usize = 1_000;

/// The most lives of a node in a document; the rest are only counted. If a node dies once a second, further lives add
/// no information.
pub const LIVES_MAX: usize = 100;

/// The most bytes in a scenario's file. An action takes about 100 bytes.
pub const SCENARIO_BYTES_MAX: u64 = 64 << 10;

/// The most actions in a scenario, including those that undo others.
pub const ACTIONS_MAX: usize = 256;

/// The most bytes in a document that is loaded. 16 nodes with [`INTERVALS_MAX`] intervals each take a twentieth of
/// this.
pub const DOCUMENT_BYTES_MAX: u64 = 64 << 20;

/// The highest server number that a scenario may name.
pub const SERVER_NUMBER_MAX: u64 = 1_000;

/// The most output that is kept of one start of the user's program; earlier bytes are counted.
pub const OUTPUT_BYTES_MAX: usize = 16 << 10;

/// The most starts of the user's program on one node, so that the output of 16 nodes fits [`DOCUMENT_BYTES_MAX`].
pub const ATTEMPTS_MAX: usize = 32;
