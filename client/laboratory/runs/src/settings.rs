//! The settings of `dlm workload`, which runs I/O on all filesystem nodes, with their defaults and ranges.

use dlm_admin::nodes::{
    Group, HoldRule, PART_PAGES_MAX, Policy, WORKLOAD_FILES_MAX, WORKLOAD_NODES_MAX,
    WORKLOAD_PAGES_MAX, WORKLOAD_TASKS_MAX,
};
use thiserror::Error;

use crate::limits::{DELAY_US_MAX, RUN_SECONDS_MAX};

/// An I/O is a whole number of pages.
pub(crate) const PAGE_BYTES: u64 = 4096;

/// TOML's largest integer, because a run's configuration is saved as TOML.
const SEED_MAX: u64 = i64::MAX as u64;

/// The flags of a workload, from a scenario's file or a command line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The locking policy for direct I/O.
    pub policy: Option<Policy>,
    /// The set of operations to run.
    pub group: Option<Group>,
    /// The run's length, 1 to [`RUN_SECONDS_MAX`].
    pub seconds: Option<u64>,
    /// Tasks on each node.
    pub tasks: Option<usize>,
    /// The number of files that the tasks work on.
    pub files: Option<usize>,
    /// The size of each file. `None` means two I/Os per task.
    pub file_bytes: Option<u64>,
    /// Bytes in one I/O, whole pages of 4 KiB.
    pub io_bytes: Option<u64>,
    /// The percentage of operations that are reads.
    pub reads_percent: Option<u8>,
    /// Determines all random choices, together with the node and the task. At most 2^63 - 1.
    pub seed: Option<u64>,
    /// How many files each buffer of the group `ring` maps. Setting it selects that group.
    pub mappings: Option<usize>,
    /// The nodes' hold rule during the run. `None` leaves each node's own.
    pub hold_rule: Option<HoldRule>,
    /// The one-way delay between the nodes and the lock servers during the run, at most [`DELAY_US_MAX`].
    pub delay_us: Option<u64>,
}

/// A setting that is out of its range.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SettingsError {
    /// A number that is too small or too large.
    #[error("{name} is {value}: give a number in {least}..={most}")]
    Range {
        /// The setting's name.
        name: &'static str,
        value: u64,
        least: u64,
        most: u64,
    },
    /// An I/O size that is not a whole number of pages.
    #[error(
        "an io of {bytes} bytes is not a whole number of pages: give a multiple of {PAGE_BYTES}, such as 32k"
    )]
    Pages { bytes: u64 },
    /// The setting `mappings` for a group that chooses its buffers at random.
    #[error("mappings applies only to the group ring; leave it out, or choose that group")]
    Mappings,
    /// Files that are too small, or too large.
    #[error(
        "file-size is {bytes} bytes: {tasks} tasks that each need two I/Os of {io_bytes} bytes and use at most {} MiB take \
         {least}..={most}",
        (PART_PAGES_MAX as u64 * PAGE_BYTES) >> 20
    )]
    FileSize {
        bytes: u64,
        /// Tasks on all nodes.
        tasks: u64,
        /// Bytes in one I/O.
        io_bytes: u64,
        least: u64,
        most: u64,
    },
}

impl Settings {
    /// The default length. The other defaults are the group `cross`, the policy `ordered`, two tasks per node, 32 KiB,
    /// 50 % reads and seed 1. The group `ring` has one task and one file per node, 64 KiB, one mapping and no reads.
    pub(crate) const SECONDS_DEFAULT: u64 = 10;
    const TASKS_DEFAULT: usize = 2;
    const FILES_LEAST_DEFAULT: usize = 6;
    const IO_BYTES_DEFAULT: u64 = 32 << 10;
    const READS_PERCENT_DEFAULT: u8 = 50;
    const SEED_DEFAULT: u64 = 1;

    /// Fills unset values from `other`, for example the command line's settings from those in a scenario file.
    #[must_use]
    pub fn or(&self, other: &Self) -> Self {
        Self {
            policy: self.policy.or(other.policy),
            group: self.group.or(other.group),
            seconds: self.seconds.or(other.seconds),
            tasks: self.tasks.or(other.tasks),
            files: self.files.or(other.files),
            file_bytes: self.file_bytes.or(other.file_bytes),
            io_bytes: self.io_bytes.or(other.io_bytes),
            reads_percent: self.reads_percent.or(other.reads_percent),
            seed: self.seed.or(other.seed),
            mappings: self.mappings.or(other.mappings),
            hold_rule: self.hold_rule.or(other.hold_rule),
            delay_us: self.delay_us.or(other.delay_us),
        }
    }

    /// Fills unset values with the defaults for this number of nodes.
    #[must_use]
    pub fn filled(&self, nodes: usize) -> Self {
        let mut of_group = Self::default();
        if self
            .group
            .map_or_else(|| self.mappings.is_some(), |it| it == Group::Ring)
        {
            of_group = Self {
                group: Some(Group::Ring),
                tasks: Some(1),
                files: Some(nodes.max(2)),
                io_bytes: Some(64 << 10),
                reads_percent: Some(0),
                mappings: Some(1),
                ..of_group
            };
        }
        self.or(&of_group).or(&Self {
            policy: Some(Policy::Ordered),
            group: Some(Group::Cross),
            seconds: Some(Self::SECONDS_DEFAULT),
            tasks: Some(Self::TASKS_DEFAULT),
            files: Some((2 * nodes).max(Self::FILES_LEAST_DEFAULT)),
            file_bytes: None,
            io_bytes: Some(Self::IO_BYTES_DEFAULT),
            reads_percent: Some(Self::READS_PERCENT_DEFAULT),
            seed: Some(Self::SEED_DEFAULT),
            ..Self::default()
        })
    }

    /// Checks the ranges of the values that are set, and returns the first error.
    pub fn check(&self) -> Result<(), SettingsError> {
        let of = |number: Option<usize>| number.map(|number| number as u64);
        in_range("seconds", self.seconds, 1, RUN_SECONDS_MAX)?;
        in_range("tasks", of(self.tasks), 1, WORKLOAD_TASKS_MAX as u64)?;
        in_range("files", of(self.files), 2, WORKLOAD_FILES_MAX as u64)?;
        in_range("seed", self.seed, 0, SEED_MAX)?;
        let others_max = WORKLOAD_NODES_MAX as u64 - 1;
        in_range("mappings", of(self.mappings), 1, others_max)?;
        in_range("delay in microseconds", self.delay_us, 0, DELAY_US_MAX)?;
        let percent = self.reads_percent.map(u64::from);
        in_range("reads-percent", percent, 0, 100)?;
        let Some(bytes) = self.io_bytes else {
            return Ok(());
        };
        if !bytes.is_multiple_of(PAGE_BYTES) {
            return Err(SettingsError::Pages { bytes });
        }
        let most = WORKLOAD_PAGES_MAX as u64 * PAGE_BYTES;
        in_range("io", Some(bytes), PAGE_BYTES, most)
    }
}

/// Checks that a workload supports this number of nodes.
pub(crate) fn check_nodes(nodes: usize) -> Result<(), SettingsError> {
    in_range("nodes", Some(nodes as u64), 1, WORKLOAD_NODES_MAX as u64)
}

pub(crate) fn in_range(
    name: &'static str,
    value: Option<u64>,
    least: u64,
    most: u64,
) -> Result<(), SettingsError> {
    match value {
        Some(value) if !(least..=most).contains(&value) => Err(SettingsError::Range {
            name,
            value,
            least,
            most,
        }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_override_the_file_and_defaults_fill_the_rest() {
        let line = Settings {
            seconds: Some(7),
            ..Settings::default()
        };
        let file = Settings {
            seconds: Some(60),
            tasks: Some(4),
            ..Settings::default()
        };
        let all = line.or(&file).filled(5);
        assert_eq!(
            (all.seconds, all.tasks, all.files),
            (Some(7), Some(4), Some(10))
        );
        assert_eq!(all.check(), Ok(()));
    }

    #[test]
    fn file_size_must_fit_all_tasks_and_has_an_upper_limit() {
        let config = |file_bytes| {
            let settings = Settings {
                file_bytes: Some(file_bytes),
                io_bytes: Some(32 << 10),
                tasks: Some(2),
                ..Settings::default()
            };
            crate::Config::new(&settings, vec!["a".into(), "b".into()], 1, "", 0)
        };
        let part_ios = |bytes| config(bytes).unwrap().workload(1, 0, 1).part_ios;
        assert_eq!((part_ios(256 << 10), part_ios(1 << 20)), (2, 8));
        for bytes in [0, (256 << 10) - 1, 1 << 40] {
            let error = config(bytes).unwrap_err().to_string();
            assert!(
                error.contains("file-size") && error.contains("262144..="),
                "{error}"
            );
        }
        let again = config(1 << 20).unwrap();
        let scenario = crate::Scenario::parse("", &crate::Scenario::of_run(&again, &[]).to_toml());
        assert_eq!(scenario.unwrap().settings.file_bytes, Some(1 << 20));
    }

    #[test]
    fn out_of_range_settings_are_reported() {
        type Change = fn(&mut Settings);
        let cases: [(Change, &str); 7] = [
            (|to| to.seconds = Some(0), "seconds is 0"),
            (|to| to.tasks = Some(33), "1..=32"),
            (|to| to.files = Some(1), "files is 1"),
            (|to| to.io_bytes = Some(4097), "multiple of 4096"),
            (|to| to.io_bytes = Some(0), "io is 0"),
            (|to| to.seed = Some(1 << 63), "seed is 9223372036854775808"),
            (|to| to.reads_percent = Some(101), "0..=100"),
        ];
        for (change, text) in cases {
            let mut settings = Settings::default();
            change(&mut settings);
            let error = settings.check().unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
        }
        assert!(check_nodes(0).is_err() && check_nodes(17).is_err() && check_nodes(16).is_ok());
    }
}
