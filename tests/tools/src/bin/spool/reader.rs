//! The reading thread of `spool`, a filesystem node for crash tests. It fails if it sees stale data in any node's file.
//!
//! A `Slot` identifies a test file, and a *cell* is one page of that file. Every write marks its data with a new,
//! higher number, the *generation*. The writer then posts that number on the *board*, a file outside the volume.
//!
//! Data may also vanish legitimately, so the board has two counters for each file. `destructions` grows before and
//! after each operation that removes data or renames the file, so it is odd during one. `life` is odd while the
//! writer's node is dead, whose unsynced writes may be lost.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use fs_node::gfs2::Error;
use fs_node::{AlignedBuf, IoError, Protection, Share, Task, UserBuf};
use tests::sim::Random;
use tests::spool::content::{CELL_BYTES, CELL_WORDS, verify_read};
use tests::spool::{CELLS, Slot, offset};

use crate::context::{self, Context};

/// The `way` that reads through a mapping. 0 is direct I/O, and the others use the page cache.
const BY_MAPPING: u64 = 1;

/// For each cell, the file's `destructions` count at the last read, and the newest generation seen under that count.
type Seen = BTreeMap<(Slot, usize), (u64, u64)>;

/// Reads random cells until `stop` is set. A cell must be at least as new as the board said before the read, and as
/// this thread has seen it before. Skips the check if the file's `destructions` show that data may have been removed.
pub(crate) fn read(context: &Context<'_>, seed: u64, stop: &AtomicBool) {
    let task = context.node.task("reader");
    let mut random = Random::new(seed);
    let mut seen = Seen::new();
    while !stop.load(Ordering::Relaxed) {
        let slot = Slot::nth(random.below(Slot::all().count() as u64) as usize);
        let before = context.board.entry(slot);
        for _ in 0..4 {
            let cell = random.below(CELLS as u64) as usize;
            let way = random.below(4);
            let found = read_cell(context, &task, slot, cell, way);
            let after = context.board.entry(slot);
            if after.destructions != before.destructions || !before.destructions.is_multiple_of(2) {
                break;
            }
            let lives = after.life == before.life && after.life.is_multiple_of(2);
            let known = seen.get(&(slot, cell));
            // Before this node could read another node's data, that node had to write it to the volume. So data that
            // was seen once must survive the writer's death.
            let known = known.filter(|_| slot.node != context.number);
            let known = known.filter(|(destructions, _)| *destructions == before.destructions);
            let known = known.map_or(0, |(_, generation)| *generation);
            let expected = known.max(if lives { before.cells[cell] } else { 0 });
            let verified = found
                .map_err(|error| error.to_string())
                .and_then(|bytes| verify_read(slot, cell, &bytes, way != BY_MAPPING));
            let (oldest, wrong) = match verified {
                Ok(found) => (found.oldest, None),
                // The file's node died, and may have left the file without a name.
                Err(_) if !lives && known == 0 => continue,
                Err(error) => (0, Some(error)),
            };
            if oldest < expected || (wrong.is_some() && lives && expected > 0) {
                context.fail(&format!(
                    "cell {cell} of {} has generation {oldest}, expected at least {expected} \
                     (this reader has seen {known}): {wrong:?}, {before:?}, way {way}",
                    slot.name()
                ));
            }
            seen.insert((slot, cell), (before.destructions, oldest.max(known)));
        }
    }
}

/// Reads a cell through the page cache, by direct I/O, or through a mapping.
fn read_cell(
    context: &Context<'_>,
    task: &Task,
    slot: Slot,
    cell: usize,
    way: u64,
) -> Result<Vec<u8>, IoError> {
    let name = slot.name();
    let places = context.directories.iter();
    let inode = places.map(|&directory| task.look_up(directory, &name));
    let inode = inode.reduce(|found, next| found.or(next));
    let inode = inode.expect("DIRECTORIES is not empty")?;
    match way {
        0 => {
            let mut buf = AlignedBuf::new(CELL_BYTES);
            let read = task.direct_read(inode, offset(cell), &[UserBuf::of(&mut buf)])?;
            Ok(buf[..read.bytes].to_vec())
        }
        BY_MAPPING if task.attributes(inode)?.size > offset(cell) => {
            let mapping = context.node.map(
                inode,
                offset(cell),
                CELL_BYTES,
                Share::Shared,
                Protection::Read,
            );
            let mapping = mapping.map_err(|_| IoError::Filesystem(Error::NotFound))?;
            let words = (0..CELL_WORDS).map(|at| mapping.try_load_u64(8 * at));
            let words: Result<Vec<u64>, _> = words.collect();
            Ok(words?.into_iter().flat_map(u64::to_le_bytes).collect())
        }
        _ => context::read(task, inode, cell),
    }
}
