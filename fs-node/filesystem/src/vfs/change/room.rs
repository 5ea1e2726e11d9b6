//! Checks whether the volume has room for a preallocation, by counting the free blocks of its resource groups. `statfs`
//! is not accurate enough, because it lacks other nodes' latest changes. If there is too little room, the check waits
//! for removed files to be freed, or looks for newly added groups. The count reserves nothing.

use std::mem::{swap, take};

use dlm_locks::Owner;
use fs_core::gfs2::{Error, Progress};

use super::{Change, Outlook};
use crate::error::IoError;
use crate::trylock::Trylock;
use crate::vfs::orphans::{Scope, SpaceWait};
use crate::vfs::{Filesystem, for_one_step};
use crate::volume::GROUPS_AT_ONCE;

/// The state of a count of free blocks, which is kept between its steps.
pub(crate) struct Room {
    goal: u64,
    wanted: u64,
    found: u64,
    /// The resource groups that this count has not looked at.
    unseen: Box<dyn Iterator<Item = usize> + Send>,
    /// The groups that another task or node held, and the groups that seemed full. The count waits for them as a last
    /// resort.
    refused: Vec<usize>,
    full: Vec<usize>,
    next_batch: usize,
    /// The highest result of the earlier counts.
    most: u64,
    outlook: Outlook,
}

impl Filesystem {
    pub(in crate::vfs) fn room_for(&self, wanted: u64, goal: u64) -> Room {
        Room {
            goal,
            wanted,
            found: 0,
            outlook: Outlook::of(self),
            unseen: Box::new(self.groups.order(&self.volume, goal)),
            refused: Vec::new(),
            full: Vec::new(),
            next_batch: 0,
            most: 0,
        }
    }

    /// Runs the next step of a count. The count is done once it has found enough blocks, or fails with `NoSpace`.
    pub(in crate::vfs) fn check_room(
        &self,
        owner: Owner,
        room: &mut Room,
    ) -> Result<Progress, IoError> {
        let mut change = Change::new(self, owner, room.goal);
        for_one_step(|| {
            if room.found < room.wanted && !room.count_batch(&mut change)? {
                room.await_more(&mut change)?;
            }
            Ok(if room.found < room.wanted {
                Progress::More
            } else {
                Progress::Done
            })
        })
    }
}

impl Room {
    /// Adds the free blocks of the next batch of groups. Returns false if no group was left.
    fn count_batch(&mut self, change: &mut Change<'_>) -> Result<bool, IoError> {
        let (groups, index) = (&change.filesystem.groups, change.filesystem.volume.index());
        let each = index.end() / index.groups().len().max(1) as u64;
        let needed =
            ((self.wanted - self.found).div_ceil(each.max(1)) as usize).min(GROUPS_AT_ONCE);
        let mut batch = Vec::new();
        // The batches get larger until enough blocks are found.
        let count = needed.max(self.next_batch).min(GROUPS_AT_ONCE);
        self.next_batch = 2 * count;
        while batch.len() < count
            && let Some(group) = self.unseen.next()
        {
            if groups.was_full(group) {
                self.full.push(group);
            } else if groups.was_refused(group) {
                self.refused.push(group);
            } else {
                batch.push(group);
            }
        }
        if batch.is_empty() {
            let (rest, count) = match self.refused.is_empty() {
                true => (&mut self.full, GROUPS_AT_ONCE),
                false => (&mut self.refused, needed),
            };
            batch = rest.split_off(rest.len().saturating_sub(count));
            change.fetch_all(&batch)?;
            self.add(change, &batch);
            return Ok(!batch.is_empty());
        }
        change.survey(&batch);
        self.full
            .extend(batch.extract_if(.., |&mut group| groups.was_full(group)));
        for some in batch.chunks(needed) {
            if self.found >= self.wanted {
                break;
            }
            let (mut some, mut granted) = (
                some.to_vec(),
                change.fetch(some, Trylock::Optional.quiet()).into_iter(),
            );
            self.refused
                .extend(some.extract_if(.., |_| granted.next() == Some(false)));
            self.add(change, &some);
        }
        Ok(true)
    }

    fn add(&mut self, change: &Change<'_>, groups: &[usize]) {
        self.found += change
            .survey(groups)
            .into_iter()
            .flatten()
            .map(u64::from)
            .sum::<u64>();
    }

    /// Waits for more space after a count that has found too few blocks, and begins the next count.
    fn await_more(&mut self, change: &mut Change<'_>) -> Result<(), IoError> {
        let found = take(&mut self.found);
        if found > self.most {
            self.most = found;
            (self.outlook.waits.values_mut()).for_each(SpaceWait::note_progress);
        }
        swap(&mut change.outlook, &mut self.outlook);
        if !(change.finds_new_groups()? || change.await_freeing(Scope::Volume)?) {
            return Err(Error::NoSpace.into());
        }
        swap(&mut change.outlook, &mut self.outlook);
        self.unseen = Box::new(
            change
                .filesystem
                .groups
                .order(&change.filesystem.volume, self.goal),
        );
        Ok(())
    }
}
