//! `fs-node quotacheck`: counts the usage of users and groups, and corrects their quota records.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use fs_core::gfs2::disk::{LogFlags, QuotaRecord};
use fs_core::gfs2::journal::{self, Journal};
use fs_core::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use fs_core::gfs2::quota::{self, Pending, QuotaId};
use fs_core::gfs2::space::{Index, Space};
use fs_core::gfs2::{Blocks, Changes, Error, System, Transaction};

use crate::inspect::write_json;
use crate::quotas::{self, Document, Quota};
use crate::replay::{Overlay, now, replay};
use crate::{Access, Device, ReportError, VolumeError};

/// Recount user and group usage on an unmounted volume, and correct the quota records
///
/// Run this when you enable quotas on a volume that already has files, and whenever a node has mounted it with --quota
/// off. The command replays dirty journals first. You can interrupt it at any time and run it again.
#[derive(Clone, Debug, Args)]
pub struct Quotacheck {
    /// The volume: an image or a block device
    pub image: PathBuf,
    /// List the incorrect quota records without correcting them
    #[arg(long)]
    pub dry_run: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

impl Quotacheck {
    /// Runs the check, and prints the quotas that were wrong.
    ///
    /// # Errors
    /// [`ReportError`]. Quotas that were not yet corrected stay unchanged.
    pub fn run(&self, out: &mut dyn Write) -> Result<(), ReportError> {
        let quotas = if self.dry_run {
            let overlay = Overlay::new(Device::find(&self.image, Access::Read)?)?;
            read_undamaged(&overlay, overlay.system(), overlay.index())
                .map_err(|source| overlay.device().error(source))?
        } else {
            let device = Device::find(&self.image, Access::Write)?;
            replay(&device, now())?;
            let device = device.with_index()?;
            let system = device.system()?;
            let quotas = read_undamaged(&device, &system, device.index());
            let quotas = quotas.map_err(|source| device.error(source))?;
            correct(&device, &system, &quotas)?;
            quotas
        };
        let geometry = Device::find(&self.image, Access::Read)?
            .superblock()
            .geometry;
        let all = quotas.len();
        let wrong = quotas.into_iter().filter(|(_, quota)| !quota.is_right());
        let wrong = Document::all(&wrong.collect(), geometry);
        if self.json {
            return Ok(write_json(out, &wrong)?);
        }
        let done = if self.dry_run { "are" } else { "were" };
        writeln!(out, "{} of {all} quotas {done} wrong", wrong.len())?;
        if !wrong.is_empty() {
            write!(out, "{}", quotas::table(&wrong))?;
        }
        Ok(())
    }
}

/// Reads all quotas. Fails if an inode is damaged, because its owner is then unknown.
fn read_undamaged(
    blocks: &dyn Blocks,
    system: &System,
    index: &Index,
) -> Result<BTreeMap<QuotaId, Quota>, Error> {
    let (quotas, damaged) = quotas::read(blocks, system, index)?;
    match damaged.into_iter().next() {
        None => Ok(quotas),
        Some(corrupt) => Err(corrupt.into()),
    }
}

/// Writes the counted usage to the quota records, several per transaction. Also clears the pending changes: those that
/// a node has noted in its quota change file, and not yet added to the records.
fn correct(
    device: &Device,
    system: &System,
    quotas: &BTreeMap<QuotaId, Quota>,
) -> Result<(), VolumeError> {
    let failed = |source| device.error(source);
    let read = system.journals.iter();
    let read = read.map(|files| Pending::read(device, files.quota));
    let mut pending: Vec<Pending> = read.collect::<Result<_, _>>().map_err(failed)?;
    // A new quota record may need a block. With a damaged bitmap, the allocator could pick a block that a file uses.
    let mut groups = 0..device.index().groups().len();
    let checked = groups.try_for_each(|at| device.index().check_group(device, at));
    checked.map_err(failed)?;
    let Some(&files) = system.journals.first() else {
        return Ok(());
    };
    let journal = Journal::find(device, files).map_err(failed)?;
    let commit = |changes| {
        let head = journal::look(device, &journal).map_err(failed)?;
        journal::commit(device, &journal, &head, changes, now(), LogFlags::USERSPACE)
    };
    // Only a user's first entry in a quota change file counts. Erase the duplicates first, because a duplicate would
    // start to count once the first entry is erased.
    for node in &pending {
        for some in node.duplicates().chunks(Pending::ERASED_MAX) {
            let space = Space::new(device.index(), &[]);
            let mut transaction = Transaction::new(device, space, now());
            node.erase(&mut transaction, some).map_err(failed)?;
            commit(transaction.finish())?;
        }
    }
    let mut rest = quotas.iter().peekable();
    while rest.peek().is_some() {
        let changes = correct_some(device, system, &mut pending, &mut rest).map_err(failed)?;
        if !changes.is_empty() {
            commit(changes)?;
        }
    }
    Ok(())
}

/// Corrects as many quotas as fit in one transaction.
fn correct_some<'a>(
    device: &Device,
    system: &System,
    pending: &mut [Pending],
    rest: &mut impl Iterator<Item = (&'a QuotaId, &'a Quota)>,
) -> Result<Changes, Error> {
    let groups: Vec<usize> = (0..device.index().groups().len()).collect();
    let space = Space::new(device.index(), &groups);
    let mut transaction = Transaction::new(device, space, now());
    for (&id, quota) in rest {
        let mut is_settled = true;
        for node in &mut *pending {
            let change = node.change(id);
            if change != 0 {
                node.add(&mut transaction, &BTreeMap::from([(id, -change)]))?;
                is_settled = false;
            }
        }
        if !is_settled || !quota.is_right() {
            let record = QuotaRecord {
                value: quota.counted,
                ..quota.record
            };
            quota::set_record(&mut transaction, system.quota, id, record)?;
        }
        if transaction.size() > TRANSACTION_BLOCKS_MAX / 2 {
            break;
        }
    }
    if transaction.size() > 0 {
        let own = system.journals[0].statfs;
        journal::publish_at_once(&mut transaction, system.statfs, own)?;
    }
    Ok(transaction.finish())
}
