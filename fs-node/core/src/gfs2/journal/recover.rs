//! Recovers a dead node's gfs2 journal: writes the blocks that a `Replay` lists to their own addresses on the volume,
//! and marks the journal clean.

use super::{Head, Replay, Store};
use crate::gfs2::disk::{LogFlags, Time};

/// Writes a replay's blocks in place, and marks the journal clean. `flags` record who recovered it.
///
/// Recovery can be repeated after any interruption, including a crash, because it writes the clean log header only
/// after all other blocks are durable.
///
/// Afterwards the dead node's changes to the statfs counts are in its own statfs file. The journal's next owner
/// continues from them, or [`super::publish`] adds them to the volume's counts. That is a separate operation because it
/// needs the lock of the shared statfs file. If the dead node held that lock, no node gets it until recovery is done.
///
/// # Errors
/// If the store fails, or a block cannot be read or is damaged. The journal then stays dirty, unless only the write or
/// flush of the final header failed: that header may have reached the disk.
pub fn recover<S: Store>(
    store: &S,
    replay: &Replay,
    now: Time,
    flags: LogFlags,
) -> Result<Head, S::Error> {
    // The node may have died before it flushed its last header. Flush it now, or a power cut could lose the header but
    // keep some of the replayed blocks.
    store.flush()?;
    for number in replay.blocks() {
        let block = replay.read(store, number);
        if let Some(block) = block.map_err(|error| store.error(error))? {
            store.write(number, block)?;
        }
    }
    store.flush()?;
    let head = replay.end(now, flags);
    let (address, block) = head.block(replay.journal());
    store.write(address, block)?;
    store.flush()?;
    Ok(head)
}

impl Replay {
    /// Builds the clean log header that ends a replay. Write it only after all replayed blocks are durable in place.
    #[must_use]
    pub fn end(&self, now: Time, flags: LogFlags) -> Head {
        Head {
            session: 0,
            sequence: self.head.sequence + 1,
            position: self.journal().after(self.head.position, 1),
            tail: 0,
            flags: flags | LogFlags::UNMOUNT | LogFlags::RECOVERY,
            written: now,
            local: None,
        }
    }
}
