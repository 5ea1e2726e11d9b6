//! Opens a volume for `--read-only`, even if it is damaged: journals are replayed in memory, and nothing is written.
//! Names and data need none of gfs2's system files (journals, statfs counts, resource group index), so damage to those
//! costs only a warning.

use std::io;
use std::sync::Arc;

use fs_core::gfs2::disk::{LogFlags, SUPERBLOCK_OFFSET, StatfsChange, Superblock, SuperblockError};
use fs_core::gfs2::journal::{self, Head, Journal, Replay};
use fs_core::gfs2::{Blocks, Error, JournalFiles, System};
use fs_core::limits::PAGE_BYTES;

use super::{NodeError, lost_superblock};
use crate::store::{Overlay, Sectors, Store, VolumeError, read_block};
use crate::volume::{Log, Uncached, Volume, now};

/// Opens the volume as it would be after a replay of all journals.
pub(super) fn open(device: Arc<dyn Store>) -> Result<Volume, NodeError> {
    let device = with_superblock(Arc::new(Sectors(device)))?;
    let what = "replaying the journals in memory";
    let overlay = replay_all(&Volume::open(Arc::clone(&device), None)?, device);
    let overlay = overlay.map_err(|source| NodeError::System { what, source })?;
    let volume = Volume::open(Arc::new(overlay), None)?;
    if let Err(error) = find_system(&volume) {
        tracing::warn!("{error}; continuing without its system files");
        volume.do_without_system();
    }
    volume.set_log(idle_log(&volume));
    Ok(volume)
}

fn with_superblock(device: Arc<dyn Store>) -> Result<Arc<dyn Store>, NodeError> {
    let first = read_block(&*device, SUPERBLOCK_OFFSET, PAGE_BYTES);
    if first.is_ok_and(|it| Superblock::decode(&it) != Err(SuperblockError::None)) {
        return Ok(device);
    }
    let what = "searching for the root directory, because the volume has no superblock";
    let found = lost_superblock::replace(&device).and_then(|found| {
        let why = "no root directory was found; check that this is the right device or partition";
        found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, why))
    });
    let found = found.map_err(|source| NodeError::System { what, source })?;
    tracing::warn!("the volume has no superblock; continuing with the first root directory on it");
    Ok(found)
}

/// Also reads the statfs counts, because some programs give up if statfs(2) fails.
fn find_system(volume: &Volume) -> Result<(), VolumeError> {
    journal::numbers(volume, volume.find_system()?.statfs)?;
    volume.set_index(volume.read_index(volume)?);
    Ok(())
}

fn replay_all(volume: &Volume, device: Arc<dyn Store>) -> io::Result<Overlay> {
    let raw = Uncached::new(volume);
    let mut overlay = Overlay::new(device, volume.geometry().block_bytes())?;
    let journals = System::find(volume, volume.superblock())
        .map(|system| system.journals)
        .inspect_err(
            |error| tracing::warn!(%error, "cannot find the journals, so recent changes may be missing"),
        );
    for (number, files) in journals.into_iter().flatten().enumerate() {
        let damage = match read(&raw, files, volume.length()) {
            Ok(replay) if replay.head.is_clean() => None,
            Ok(replay) => {
                tracing::warn!(
                    "journal {number} is dirty and is replayed in memory; if its node still runs, files may look damaged"
                );
                apply(&raw, &replay, &mut overlay)?
            }
            Err(error) => Some(error),
        };
        if let Some(error) = damage {
            tracing::warn!(%error, "journal {number} is damaged, so recent changes may be missing");
        }
    }
    Ok(overlay)
}

fn read(raw: &Uncached<'_>, files: JournalFiles, length: u64) -> Result<Replay, Error> {
    let found = Journal::find(raw, files)?;
    journal::replay(raw, &found, &journal::look(raw, &found)?, length)
}

/// Applies every readable block copy of the journal to the overlay. Returns an error if a copy is unreadable.
fn apply(raw: &Uncached<'_>, replay: &Replay, overlay: &mut Overlay) -> io::Result<Option<Error>> {
    let mut damage = None;
    for number in replay.blocks() {
        match replay.read(raw, number) {
            Ok(Some(block)) => overlay.replace(number, &block)?,
            Ok(None) => {}
            Err(error) => damage = Some(error),
        }
    }
    Ok(damage)
}

/// Creates an empty log that has no blocks on the volume. It only carries all nodes' unpublished statfs changes.
fn idle_log(volume: &Volume) -> Log {
    const BLOCKS: u32 = 1 << 14;
    let system = volume.system();
    let journals = system.journals.iter();
    let changes = journals.filter_map(|files| journal::numbers(volume, files.statfs).ok());
    let local = changes.fold(StatfsChange::default(), |sum, one| sum + one);
    let files = JournalFiles {
        journal: 0,
        statfs: 0,
        quota: 0,
    };
    let nowhere = Journal::new(files, volume.geometry(), volume.length(), BLOCKS);
    let head = Head {
        sequence: 0,
        session: 0,
        position: 0,
        tail: 0,
        flags: LogFlags::UNMOUNT,
        written: now(),
        local: None,
    };
    Log::new(journal::Log::new(nowhere, &head, local))
}
