//! Commits a single operation on an unmounted gfs2 volume through a journal, so that offline tools are crash-safe.

use super::log::Which;
use super::{Head, Journal, Log, Store};
use crate::gfs2::Changes;
use crate::gfs2::disk::{LogFlags, StatfsChange, Time};

/// Commits an operation through a clean journal, writes it in place, and marks the journal clean again. A crash leaves
/// all of the operation or none. The operation itself must publish its statfs changes, that is, add them to the
/// volume's shared counts ([`super::publish_at_once`]).
///
/// # Errors
/// If the store fails.
///
/// # Panics
/// If the journal is not clean, or if the operation has unpublished statfs changes or does not fit into the journal.
pub fn commit<S: Store>(
    store: &S,
    journal: &Journal,
    head: &Head,
    changes: Changes,
    now: Time,
    flags: LogFlags,
) -> Result<(), S::Error> {
    let mut log = Log::new(journal.clone(), head, StatfsChange::default());
    log.add(changes).expect("an empty journal has room");
    if let Some(flush) = log.begin_flush(now, flags) {
        flush.write(store)?;
        log.flushed(flush);
    }
    let committed = log.to_write_back(Which::All);
    for one in &committed {
        store.write(one.number, one.block.clone())?;
    }
    store.flush()?;
    log.written_back(committed);
    log.begin_end(now, flags).write(store)
}
