//! Visits a server's lock tables in short steps, so that inspection never blocks the event loop for long. There is one
//! table per *slot* (shard), and a new *epoch* means that it was replaced. A *place* is a position in a table.

use std::collections::BTreeSet;
use std::ops::Range;

use dlm_core::{Epoch, LockTable, SlotId};

use super::LOOK_COST_MAX;
use crate::machine::ServerMachine;

/// The progress of a scan.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    /// The slot, epoch and position at which the next step resumes.
    next: Option<(SlotId, Epoch, usize)>,
    is_done: bool,
    /// The slots that were scanned completely.
    pub(super) slots: BTreeSet<SlotId>,
}

impl Scan {
    #[must_use]
    pub const fn is_done(&self) -> bool {
        self.is_done
    }

    /// Visits up to [`LOOK_COST_MAX`] more table positions, and returns their number. Skips tables without locks and,
    /// if `waited_for` is set, tables without waiters.
    pub fn step(
        &mut self,
        machine: &ServerMachine,
        waited_for: bool,
        mut visit: impl FnMut(&LockTable, Range<usize>),
    ) -> usize {
        let mut work = 0;
        for master in machine.served().filter(|_| !self.is_done) {
            let (slot, table) = (master.slot(), master.table());
            let from = match self.next {
                Some((next, epoch, place)) if (next, epoch) == (slot, master.epoch()) => place,
                // If the table was replaced midway, its positions differ, so its slot counts as not scanned.
                Some((next, ..)) if slot <= next => continue,
                _ => 0,
            };
            let wanted = if waited_for {
                table.waiting()
            } else {
                table.locks()
            };
            if wanted > 0 {
                let to = table.places().clamp(from, from + LOOK_COST_MAX - work);
                visit(table, from..to);
                work += to - from;
                if to < table.places() {
                    self.next = Some((slot, master.epoch(), to));
                    return work;
                }
            }
            self.slots.insert(slot);
        }
        self.is_done = true;
        work
    }
}
