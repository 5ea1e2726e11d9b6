//! Lists a server's locks in pieces of bounded size, one *slot* (shard of the lock table) after another.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use dlm_core::detail::{DetailCursor, ResourceDetail};
use dlm_core::{LockspaceId, SlotId};
use glockwork_proto::render::{ListedResource, Names};

use super::{LOOK_COST_MAX, first_slot};
use crate::machine::ServerMachine;

/// The position at which a listing resumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocksCursor {
    /// The slot to resume at. If this server does not serve it, the listing resumes at the next served slot.
    pub slot: SlotId,
    /// The position within that slot, if it is partly listed.
    pub within: Option<DetailCursor>,
}

impl LocksCursor {
    #[must_use]
    pub fn start() -> Self {
        Self {
            slot: first_slot(),
            within: None,
        }
    }
}

/// A piece of the list of locks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocksPiece {
    /// The locks, slot by slot.
    pub resources: Vec<ListedResource>,
    /// The slots that were listed to their end.
    pub slots: Vec<SlotId>,
    /// The position of the next piece, or `None` if the list is complete.
    pub next: Option<LocksCursor>,
}

/// Lists up to `LOOK_COST_MAX` locks of one lockspace, or of all lockspaces, starting at `from`.
#[must_use]
pub fn locks(
    machine: &ServerMachine,
    lockspace: Option<LockspaceId>,
    from: &LocksCursor,
) -> LocksPiece {
    let mut piece = LocksPiece::default();
    let mut room = LOOK_COST_MAX;
    for master in machine.served().filter(|master| master.slot() >= from.slot) {
        let slot = master.slot();
        if room == 0 {
            piece.next = Some(LocksCursor { slot, within: None });
            break;
        }
        let begun = from.within.as_ref().filter(|_| slot == from.slot);
        let (page, within) = master.table().detail_page(lockspace, begun, room);
        let taken: usize = page.iter().map(|resource| resource.locks.len()).sum();
        // An empty slot also costs work.
        room = room.saturating_sub(taken.max(1));
        let epoch = master.epoch();
        let listed = page
            .into_iter()
            .map(|detail| ListedResource { epoch, detail });
        piece.resources.extend(listed);
        if within.is_some() {
            piece.next = Some(LocksCursor { slot, within });
            break;
        }
        piece.slots.push(slot);
    }
    piece
}

/// Sorts by lockspace name and resource name. The parts of a resource that came in several pieces keep their order.
pub fn sort(resources: &mut [ListedResource], names: &Names) {
    let mut known: BTreeMap<LockspaceId, String> = BTreeMap::new();
    for listed in resources.iter() {
        let id = listed.detail.lockspace;
        known.entry(id).or_insert_with(|| names.lockspace(id));
    }
    let order = |a: &ResourceDetail, b: &ResourceDetail| -> Ordering {
        let lockspace = known[&a.lockspace].cmp(&known[&b.lockspace]);
        lockspace.then_with(|| a.name.cmp(&b.name))
    };
    resources.sort_by(|a, b| order(&a.detail, &b.detail));
}
