//! The configuration of a *run*, in which `dlm workload` has all filesystem nodes do I/O, and the expectations by which
//! the run is evaluated. A *scenario* is a file that schedules faults for a run.

use dlm_admin::nodes::{Group, HoldRule, PART_PAGES_MAX, Policy, WORKLOAD_NODES_MAX, Workload};
use serde::{Deserialize, Serialize};

use crate::settings::{PAGE_BYTES, Settings, SettingsError, check_nodes, in_range};

/// Everything needed to repeat a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// Which operations the workload consists of.
    pub group: Group,
    /// How direct I/O takes the locks of its file and of its mapped buffer. If the nodes differ, this is the first
    /// of their policies in [`Policy::ALL`], and [`crate::Run::policies`] has all.
    pub policy: Policy,
    /// The nodes' names, in the order of their indexes.
    pub nodes: Vec<String>,
    /// How many lock servers the cluster has.
    pub servers: usize,
    /// Tasks on each node.
    pub tasks: usize,
    pub files: usize,
    /// Bytes used of each file. `None` means two I/Os per task, or eight in the group `ring`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_bytes: Option<u64>,
    /// Bytes in one I/O.
    pub io_bytes: u64,
    pub reads_percent: u8,
    /// The planned duration.
    pub seconds: u64,
    /// Determines all random choices, together with the node and the task.
    pub seed: u64,
    /// The coordinating program's version.
    pub version: String,
    pub began_unix_s: u64,
    /// The scenario's name, if there was one.
    pub scenario: Option<String>,
    pub expect: Expect,
    pub bounds: Bounds,
    /// How many files each buffer of the group `ring` maps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mappings: Option<usize>,
    /// The hold rule that the nodes were asked to use instead of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold_rule: Option<HoldRule>,
    /// The one-way delay between the nodes and the lock servers that was injected for the whole run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_us: Option<u64>,
}

impl Config {
    /// Builds a configuration without a scenario. Missing settings get their defaults.
    ///
    /// # Errors
    /// [`SettingsError`] if a setting is out of range.
    pub fn new(
        settings: &Settings,
        nodes: Vec<String>,
        servers: usize,
        version: impl Into<String>,
        began_unix_s: u64,
    ) -> Result<Self, SettingsError> {
        check_nodes(nodes.len())?;
        let all = settings.filled(nodes.len());
        all.check()?;
        // `filled` has set every field that is unwrapped here.
        let config = Self {
            group: all.group.unwrap_or(Group::Cross),
            policy: all.policy.unwrap_or(Policy::Ordered),
            nodes,
            servers,
            tasks: all.tasks.unwrap_or_default(),
            files: all.files.unwrap_or_default(),
            file_bytes: all.file_bytes,
            io_bytes: all.io_bytes.unwrap_or_default(),
            reads_percent: all.reads_percent.unwrap_or_default(),
            seconds: all.seconds.unwrap_or_default(),
            seed: all.seed.unwrap_or_default(),
            version: version.into(),
            began_unix_s,
            scenario: None,
            expect: Expect::default(),
            bounds: Bounds::default(),
            mappings: all.mappings,
            hold_rule: all.hold_rule,
            delay_us: all.delay_us,
        };
        config.check_ring()?;
        config.check_file_size()?;
        Ok(config)
    }

    /// Returns the settings that reproduce this configuration.
    #[must_use]
    pub fn settings(&self) -> Settings {
        Settings {
            policy: Some(self.policy),
            group: Some(self.group),
            seconds: Some(self.seconds),
            tasks: Some(self.tasks),
            files: Some(self.files),
            file_bytes: self.file_bytes,
            io_bytes: Some(self.io_bytes),
            reads_percent: Some(self.reads_percent),
            seed: Some(self.seed),
            mappings: self.mappings,
            hold_rule: self.hold_rule,
            delay_us: self.delay_us,
        }
    }

    /// Builds the workload request for the node at `index`. `length_us` is the run's remaining time.
    #[must_use]
    pub fn workload(&self, run: u64, index: usize, length_us: u64) -> Workload {
        Workload {
            run,
            group: self.group,
            policy: self.policy,
            nodes: self.nodes.len(),
            index,
            tasks: self.tasks,
            files: self.files,
            io_pages: (self.io_bytes / PAGE_BYTES) as usize,
            part_ios: self.part_ios() as usize,
            seed: self.seed,
            reads_percent: self.reads_percent,
            length_us,
            mappings: self.mappings.unwrap_or(1),
            hold_rule: self.hold_rule,
        }
    }

    /// Returns the size of each task's part of a file, in I/Os.
    const fn part_ios(&self) -> u64 {
        match self.file_bytes {
            Some(bytes) => bytes / self.io_bytes / (self.nodes.len() * self.tasks) as u64,
            None if matches!(self.group, Group::Ring) => 8,
            None => 2,
        }
    }

    /// Checks that the ring has another node's file, and a page of the buffer, for each mapping.
    fn check_ring(&self) -> Result<(), SettingsError> {
        let mappings = self.mappings.map(|count| count as u64);
        if self.group != Group::Ring {
            return mappings.map_or(Ok(()), |_| Err(SettingsError::Mappings));
        }
        let nodes = self.nodes.len() as u64;
        in_range("nodes", Some(nodes), 2, WORKLOAD_NODES_MAX as u64)?;
        let most = (nodes - 1).min(self.io_bytes / PAGE_BYTES);
        in_range("mappings", mappings, 1, most)
    }

    fn check_file_size(&self) -> Result<(), SettingsError> {
        let tasks = (self.nodes.len() * self.tasks) as u64;
        let io_bytes = self.io_bytes;
        let part_bytes_max = (PART_PAGES_MAX as u64 * PAGE_BYTES).max(2 * io_bytes);
        let (least, most) = (2 * tasks * io_bytes, tasks * part_bytes_max);
        match self.file_bytes {
            Some(bytes) if !(least..=most).contains(&bytes) => Err(SettingsError::FileSize {
                bytes,
                tasks,
                io_bytes,
                least,
                most,
            }),
            _ => Ok(()),
        }
    }

    /// Returns the planned duration.
    #[must_use]
    pub const fn length_us(&self) -> u64 {
        self.seconds * 1_000_000
    }
}

/// The expected outcome of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Expect {
    /// No rule is broken.
    #[default]
    Clean,
    /// The run ends in a deadlock and breaks no other rule.
    Deadlock,
}

/// The time limits that a clean run must meet. `None` means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// How long a node without an injected fault may go without an operation.
    pub stall_us_max: Option<u64>,
    /// How long a node may take to its next operation after its fault is undone.
    pub recovery_us_max: Option<u64>,
    /// How long an undone fault still excuses the loss of a session.
    pub aftermath_us: u64,
}

/// Twice the default lease: one lease for the session to end after a fault, and one to observe that end.
const AFTERMATH_US: u64 = 10_000_000;

impl Default for Bounds {
    fn default() -> Self {
        Self {
            stall_us_max: None,
            recovery_us_max: None,
            aftermath_us: AFTERMATH_US,
        }
    }
}
