//! Size limits for `dlm workload`: for its runs, their *scenarios* (fault schedules) and their *documents* (JSON
//! results). Nodes count operations in *intervals* of 0.1 s. A *life* is a node's work from one start to its end or
//! loss.

use dlm_admin::nodes::INTERVAL_US;

/// The longest run, in seconds: a day.
pub const RUN_SECONDS_MAX: u64 = 86_400;

/// The maximum number of intervals accepted from a node for one life: as many as in the longest run, plus 50% for work
/// that ends late.
pub(crate) const LIFE_INTERVALS_MAX: usize =
    (RUN_SECONDS_MAX * 1_000_000 / INTERVAL_US) as usize / 2 * 3;

/// The maximum number of intervals of a node in a document: an hour of tenths of a second. Longer runs have longer
/// intervals.
pub const INTERVALS_MAX: usize = 36_000;

/// The maximum number of events in a document; the rest are only counted. A longer list would not be read.
pub const EVENTS_MAX: usize = 1_000;

/// The maximum number of lives of a node in a document; the rest are only counted. If a node dies once a second,
/// further lives add no information.
pub const LIVES_MAX: usize = 100;

/// The maximum size of a scenario's file. An action takes about 100 bytes.
pub(crate) const SCENARIO_BYTES_MAX: u64 = 64 << 10;

/// The maximum number of actions in a scenario, including those that undo others.
pub(crate) const ACTIONS_MAX: usize = 256;

/// The maximum size of a document that is loaded. 16 nodes with [`INTERVALS_MAX`] intervals each take a twentieth of
/// this.
pub const DOCUMENT_BYTES_MAX: u64 = 64 << 20;

/// The highest server number that a scenario may name.
pub(crate) const SERVER_NUMBER_MAX: u64 = 1_000;

/// The maximum size of the output kept from one start of the user's program; earlier bytes are counted.
pub const OUTPUT_BYTES_MAX: usize = 16 << 10;

/// The maximum number of starts of the user's program on one node, so that the output of 16 nodes fits
/// [`DOCUMENT_BYTES_MAX`].
pub const ATTEMPTS_MAX: usize = 32;

/// The maximum number of glock events in the trace of a run. A comparison divides it by its number of rounds. Perfetto
/// opens such a trace, of about 15 MB, within seconds.
pub const TRACE_EVENTS_MAX: u64 = 100_000;

/// The maximum number of rounds in a comparison. More rounds would hardly change a median.
pub const ROUNDS_MAX: u64 = 25;

/// The longest one-way link delay of a run, in microseconds. At this delay, handing over two glocks takes about a second.
pub const DELAY_US_MAX: u64 = 100_000;
