//! `fs-node replay`: copies the blocks in the journals of an unmounted gfs2 volume to their home locations.
//!
//! It also *publishes* each node's statfs changes: it moves them from the node's own file into the volume's totals.

mod overlay;
mod report;

use std::io::Write;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use fs_core::gfs2::disk::{LogFlags, StatfsChange, Time};
use fs_core::gfs2::journal::{self, Head, Journal};
use fs_core::gfs2::space::{Index, Space};
use fs_core::gfs2::{Blocks, Changes, Error, JournalFiles, System, Transaction};

use crate::inspect::write_json;
use crate::{Access, Device, ReportError, VolumeError};

pub use overlay::Overlay;
pub use report::{JournalReport, JournalState, Report};

/// Replay the journals of an unmounted volume
///
/// The command replays each dirty journal and marks it clean, as the kernel does when it mounts the volume. You can
/// interrupt it at any time and run it again.
#[derive(Clone, Debug, clap::Args)]
pub struct Replay {
    /// The volume: an image or a block device
    pub image: PathBuf,
    /// Show what would be replayed, and write nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

impl Replay {
    /// Replays the journals, unless this is a dry run, and prints the report.
    ///
    /// # Errors
    /// [`ReportError`]. Journals that were not yet replayed stay unchanged.
    pub fn run(&self, out: &mut dyn Write) -> Result<(), ReportError> {
        let report = if self.dry_run {
            look(&Device::find(&self.image, Access::Read)?)?
        } else {
            replay(&Device::find(&self.image, Access::Write)?, now())?
        };
        if self.json {
            write_json(out, &report)?;
        } else {
            write!(out, "{report}")?;
        }
        Ok(())
    }
}

/// Returns the current time by this host's clock.
pub(crate) fn now() -> Time {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let since = since.unwrap_or_default();
    Time {
        seconds: since.as_secs().cast_signed(),
        nanoseconds: since.subsec_nanos(),
    }
}

/// Plans the replay of one journal, on a volume of `length` blocks.
pub(crate) fn plan_replay(
    blocks: &dyn Blocks,
    files: JournalFiles,
    length: u64,
) -> Result<journal::Replay, Error> {
    let journal = Journal::find(blocks, files)?;
    let head = journal::look(blocks, &journal)?;
    journal::replay(blocks, &journal, &head, length)
}

/// Plans the replay of each journal.
fn plan_replays(device: &Device, system: &System) -> Result<Vec<journal::Replay>, Error> {
    let plan = |&files: &JournalFiles| plan_replay(device, files, device.length());
    system.journals.iter().map(plan).collect()
}

/// Reports what a replay would do, and writes nothing.
pub fn look(device: &Device) -> Result<Report, VolumeError> {
    let system = System::find(device, device.superblock());
    let replays = system.and_then(|system| plan_replays(device, &system));
    let replays = replays.map_err(|source| device.error(source))?;
    Ok(Report::new(&replays, JournalState::Dirty))
}

/// Replays the journals of an unmounted volume, and adds each node's unpublished statfs changes to the volume's counts.
///
/// # Errors
/// [`VolumeError`]. Journals that were not yet replayed stay unchanged.
pub fn replay(device: &Device, now: Time) -> Result<Report, VolumeError> {
    let error = |source| device.error(source);
    let system = System::find(device, device.superblock()).map_err(error)?;
    // Plan all replays before the first write, so that a malformed journal leaves the volume unchanged.
    let replays = plan_replays(device, &system).map_err(error)?;
    let mut last: Option<(&Journal, Head)> = None;
    for replay in &replays {
        let mut head = replay.head;
        if !head.is_clean() {
            head = journal::recover(device, replay, now, LogFlags::USERSPACE)?;
        }
        last = Some((replay.journal(), head));
    }
    let changes = publish(device, &system, now).map_err(error)?;
    if let Some((journal, head)) = last.filter(|_| !changes.is_empty()) {
        journal::commit(device, journal, &head, changes, now, LogFlags::USERSPACE)?;
    }
    Ok(Report::new(&replays, JournalState::Replayed))
}

/// Builds the changes that add each node's unpublished statfs changes to the volume's counts.
fn publish(blocks: &dyn Blocks, system: &System, now: Time) -> Result<Changes, Error> {
    let index = Index::default();
    let space = Space::new(&index, &[]);
    let mut transaction = Transaction::new(blocks, space, now);
    for files in &system.journals {
        let change = journal::numbers(&transaction, files.statfs)?;
        if change != StatfsChange::default() {
            journal::publish(&mut transaction, system.statfs, files.statfs, change)?;
        }
    }
    Ok(transaction.finish())
}
