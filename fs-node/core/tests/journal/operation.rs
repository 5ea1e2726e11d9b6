//! A synthetic filesystem operation for the journal's crash tests. It collects the block changes to give to the
//! journal, and the state that the volume must have after them.

use fs_core::gfs2::disk::StatfsChange;
use fs_core::gfs2::{Changed, Changes};
use glock_core::GlockName;

use super::tokens::{Places, State, Used, Way};

pub(crate) struct Operation {
    places: Places,
    number: u64,
    pub(crate) state: State,
    pub(crate) changes: Changes,
}

impl Operation {
    /// Starts operation `number`. Each one lowers the statfs free count by 1, so that the volume counts the operations.
    pub(crate) fn new(places: Places, number: u64, state: State) -> Self {
        let statfs = StatfsChange {
            free: -1,
            ..StatfsChange::default()
        };
        Self {
            places,
            number,
            state,
            changes: Changes {
                statfs,
                ..Changes::default()
            },
        }
    }

    /// Lists the blocks that a glock covers, each with how it is written.
    pub(crate) fn blocks(&self, under: GlockName) -> Vec<(u64, Way)> {
        let of = self.state.iter().filter(|(_, used)| used.under == under);
        of.map(|(&number, used)| (number, used.way)).collect()
    }

    /// Writes block `number` under the glock `under`. `way` selects metadata, journaled data or ordered data.
    pub(crate) fn write(&mut self, number: u64, under: GlockName, way: Way) {
        let block = self.places.block(number, self.number, way);
        let used = Used { block, under, way };
        self.state.insert(number, used.clone());
        let Used { block, under, way } = used;
        if way == Way::Ordered {
            self.changes.ordered.insert(number, block);
            return;
        }
        let changed = Changed {
            block,
            under,
            is_data: way == Way::Data,
        };
        self.changes.blocks.insert(number, changed);
    }

    /// Frees block `number`, and revokes it if it was journaled.
    pub(crate) fn give_back(&mut self, number: u64, way: Way) {
        self.state.remove(&number);
        self.changes.blocks.remove(&number);
        self.changes.freed.insert(number);
        if way != Way::Ordered {
            self.changes.revoked.insert(number);
        }
    }
}
