//! Moves a lock table from the server that serves it (its master) to another. The *image* is the table as a list of
//! entries: the old master splits it into pieces, and the new master reassembles it.
//!
//! The old master has stopped, so its table does not change and any piece can be requested again. The new master
//! requests the pieces one at a time. Times are sent as ages, since every server has its own clock.
//!
//! The sessions' stream state (unacknowledged replies, applied operations) belongs to the caller. It travels in the
//! first piece and is opaque here.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::iter::successors;
use core::ops::Bound::{self, Excluded, Unbounded};

use crate::deadlock::Queue;
use crate::flags::{RequestFlags, StatusFlags};
use crate::ids::{LockId, LockspaceId, OpId, Owner, ResourceName, SessionId, Tick, Token};
use crate::invariants::check_resource;
use crate::mode::Mode;
use crate::resource::lock::{Lock, LockFlags, LockKey, ResourceKey};
use crate::resource::queue::{ModeSet, Stored};
use crate::table::LockTable;
use crate::value::ValueBlock;

/// The maximum number of entries in a piece: about 400 kB with the largest names and values, well within gRPC's message
/// limit.
pub const IMAGE_ENTRIES_MAX: usize = 1024;

/// A session's stream state, for the next master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamPart {
    pub session: SessionId,
    /// Opaque to this crate.
    pub bytes: Box<[u8]>,
}

/// A piece of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageChunk {
    /// Its number, from 0.
    pub number: u32,
    /// Whether it is the last one.
    pub last: bool,
    /// Only in the first piece.
    pub start: Option<ImageStart>,
    /// A resource is followed by its locks: granted (the newest first), converting, waiting.
    pub entries: Vec<ImageEntry>,
}

/// The part of an image that belongs to no resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageStart {
    pub streams: Vec<StreamPart>,
    /// Dead sessions whose locks were lost in an earlier recovery, and the lockspaces where grants therefore wait.
    pub unknown: Vec<(SessionId, Vec<LockspaceId>)>,
}

/// A part of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageEntry {
    Resource(ImageResource),
    /// A lock on the preceding resource.
    Lock(ImageLock),
    /// A session's next lock in creation order.
    Order(SessionId, LockId),
    /// A freed resource whose value was invalid, and its age in microseconds.
    Remnant(LockspaceId, ResourceName, u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageResource {
    pub lockspace: LockspaceId,
    pub name: ResourceName,
    /// The fencing token of the last grant.
    pub token: Token,
    /// The modes granted under that token: one bit each, with the weakest mode in the lowest bit.
    pub token_modes: u8,
    /// Its value, with the sequence number.
    pub value: Option<(u64, ValueBlock)>,
    pub value_invalid: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageLock {
    pub session: SessionId,
    pub lock: LockId,
    /// The task that made the last request or conversion.
    pub owner: Owner,
    /// Its waiting operation, or else its last one.
    pub op: OpId,
    /// The time since it entered its queue, in microseconds.
    pub age_us: u64,
    /// Its position in the order of arrivals and grants.
    pub serial: u64,
    /// The token of its last grant.
    pub token: Token,
    pub flags: RequestFlags,
    pub queue: Queue,
    /// The mode that it holds.
    pub granted: Option<Mode>,
    /// The mode that it wants.
    pub requested: Option<Mode>,
    /// The strongest mode in a blocking callback since its last grant.
    pub told: Mode,
    /// The flags collected so far for its reply.
    pub status: StatusFlags,
    /// The bits of its `LockFlags`.
    pub marks: u8,
    /// The value that its conversion may yet store.
    pub unstored: Option<ValueBlock>,
}

/// The sender's state for splitting a stopped table into pieces.
#[derive(Clone, Debug)]
pub(super) struct Image {
    start: ImageStart,
    /// The first item of each piece located so far; `None` marks the end.
    firsts: Vec<Option<Item>>,
    remnants: Vec<(Tick, (LockspaceId, ResourceName))>,
}

#[derive(Clone, Copy, Debug)]
enum Item {
    Resource(ResourceKey),
    Lock(LockKey),
    Order(LockKey),
    Remnant(usize),
}

impl Image {
    pub(super) fn new(table: &LockTable, start: ImageStart) -> Self {
        let mut image = Self {
            start,
            firsts: Vec::new(),
            remnants: table.remnants(),
        };
        image.firsts.push(image.resource_after(table, None));
        image
    }

    /// Returns the piece of that number, if there is one.
    pub(super) fn chunk(
        &mut self,
        table: &LockTable,
        now: Tick,
        number: u32,
    ) -> Option<ImageChunk> {
        let at = number as usize;
        while self.firsts.len() <= at + 1 {
            let last = self.firsts.len() - 1;
            if last > 0 && self.firsts[last].is_none() {
                return None;
            }
            let next = self.items(table, last).nth(IMAGE_ENTRIES_MAX);
            self.firsts.push(next);
        }
        let items = self.items(table, at).take(IMAGE_ENTRIES_MAX);
        Some(ImageChunk {
            number,
            last: self.firsts[at + 1].is_none(),
            start: (number == 0).then(|| self.start.clone()),
            entries: items.map(|item| self.entry(table, now, item)).collect(),
        })
    }

    /// Iterates from the beginning of a piece to the end of the table.
    fn items(&self, table: &LockTable, piece: usize) -> impl Iterator<Item = Item> {
        successors(self.firsts[piece], move |&item| self.after(table, item))
    }

    fn after(&self, table: &LockTable, item: Item) -> Option<Item> {
        table.locks.touch();
        match item {
            Item::Resource(place) => table.keys_of(place).next().map(Item::Lock),
            Item::Lock(key) => {
                let lock = &table.locks[key];
                let queues = [Queue::Granted, Queue::Converting, Queue::Waiting].into_iter();
                let mut later = queues.skip_while(|&queue| queue != lock.queue).skip(1);
                let head = |queue| table.resources[lock.resource].list(queue).head();
                let next = lock.next.or_else(|| later.find_map(head)).map(Item::Lock);
                next.or_else(|| self.resource_after(table, Some(lock.resource)))
            }
            Item::Order(key) => {
                let lock = &table.locks[key];
                let next = lock.newer.map(Item::Order);
                next.or_else(|| self.order_from(table, Excluded(lock.session)))
            }
            Item::Remnant(index) => self.remnant(index + 1),
        }
    }

    fn resource_after(&self, table: &LockTable, place: Option<ResourceKey>) -> Option<Item> {
        let next = table.resources.after(place).map(Item::Resource);
        next.or_else(|| self.order_from(table, Unbounded))
    }

    fn order_from(&self, table: &LockTable, from: Bound<SessionId>) -> Option<Item> {
        let mut sessions = table.sessions.range((from, Unbounded));
        let oldest = sessions.find_map(|(_, session)| session.oldest);
        oldest.map(Item::Order).or_else(|| self.remnant(0))
    }

    fn remnant(&self, index: usize) -> Option<Item> {
        (index < self.remnants.len()).then_some(Item::Remnant(index))
    }

    fn entry(&self, table: &LockTable, now: Tick, item: Item) -> ImageEntry {
        match item {
            Item::Resource(place) => ImageEntry::Resource(resource_of(table, place)),
            Item::Lock(key) => ImageEntry::Lock(lock_of(table, now, key)),
            Item::Order(key) => {
                let lock = &table.locks[key];
                ImageEntry::Order(lock.session, lock.id)
            }
            Item::Remnant(index) => {
                let (since, (lockspace, name)) = &self.remnants[index];
                ImageEntry::Remnant(*lockspace, name.clone(), now.since(*since))
            }
        }
    }
}

/// Returns the entries that would be sent for a table now. Useful for comparing tables, as in a model checker.
#[must_use]
pub fn entries(table: &LockTable, now: Tick) -> Vec<ImageEntry> {
    let start = ImageStart {
        streams: Vec::new(),
        unknown: Vec::new(),
    };
    let image = Image::new(table, start);
    let items = image.items(table, 0);
    items.map(|item| image.entry(table, now, item)).collect()
}

fn resource_of(table: &LockTable, place: ResourceKey) -> ImageResource {
    let resource = &table.resources[place];
    let stored = resource.value();
    ImageResource {
        lockspace: resource.lockspace,
        name: resource.name.to_name(),
        token: resource.token,
        token_modes: resource.token_modes.bits(),
        value: stored.map(|stored| (stored.sequence, stored.value.clone())),
        value_invalid: resource.value_invalid(),
    }
}

fn lock_of(table: &LockTable, now: Tick, key: LockKey) -> ImageLock {
    let lock = &table.locks[key];
    ImageLock {
        session: lock.session,
        lock: lock.id,
        owner: lock.owner,
        op: lock.op,
        age_us: now.since(lock.since),
        serial: lock.serial,
        token: lock.token,
        flags: lock.flags,
        queue: lock.queue,
        granted: lock.granted,
        requested: lock.requested,
        told: lock.told,
        status: lock.status,
        marks: lock.marks.bits(),
        unstored: table.unstored.get(&key).cloned(),
    }
}

/// The receiver's state for reassembling a table.
#[derive(Clone, Debug, Default)]
pub(super) struct Arriving {
    /// The resource whose locks are arriving.
    resource: Option<ResourceKey>,
    /// The number of locks on the earlier resources.
    queued: usize,
    serial: u64,
}

/// The image is inconsistent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Broken;

impl Arriving {
    /// Adds an entry to the table.
    pub(super) fn entry(
        &mut self,
        table: &mut LockTable,
        now: Tick,
        entry: ImageEntry,
    ) -> Result<(), Broken> {
        match entry {
            ImageEntry::Resource(image) => {
                self.finish(table)?;
                let name = (image.lockspace, &image.name);
                let found = table.index.resource(&table.resources, name.0, name.1);
                if found.is_some() || table.resources.len() >= table.limits.resources_max {
                    return Err(Broken);
                }
                let value = image
                    .value
                    .map(|(sequence, value)| Stored { sequence, value });
                let place = table.restore_resource(name, value, image.value_invalid);
                let resource = &mut table.resources[place];
                resource.token = image.token;
                resource.token_modes = ModeSet::from_bits(image.token_modes);
                self.resource = Some(place);
            }
            ImageEntry::Lock(image) => {
                let place = self.resource.ok_or(Broken)?;
                let twice = table.find(image.session, image.lock);
                if twice != Err(crate::Refusal::NoSuchLock)
                    || table.sessions[&image.session].locks >= table.limits.locks_per_session_max
                    || (image.unstored.is_some() && image.queue != Queue::Converting)
                {
                    return Err(Broken);
                }
                self.serial = self.serial.max(image.serial);
                insert_lock(table, now, place, image);
            }
            ImageEntry::Order(session, lock) => {
                self.finish(table)?;
                table.order_last(session, lock);
            }
            ImageEntry::Remnant(lockspace, name, age_us) => {
                table.locks.touch();
                table.restore_remnant(Tick(now.0.saturating_sub(age_us)), (lockspace, name));
            }
        }
        Ok(())
    }

    /// Checks the resource just completed. Checking the whole table at the end would stall the server.
    fn finish(&mut self, table: &LockTable) -> Result<(), Broken> {
        let Some(place) = self.resource.take() else {
            return Ok(());
        };
        let resource = &table.resources[place];
        self.queued += resource.granted.len() + resource.queue_length();
        if resource.is_empty()
            || resource.queue_length() > table.limits.queue_length_max
            || self.queued != table.locks.len()
        {
            return Err(Broken);
        }
        check_resource(table, place).map_err(|_| Broken)
    }

    /// Completes the table after the last entry.
    pub(super) fn end(mut self, table: &mut LockTable) -> Result<(), Broken> {
        table.counters.serial = table.epoch_base().max(self.serial);
        self.finish(table)
    }
}

fn insert_lock(table: &mut LockTable, now: Tick, place: ResourceKey, image: ImageLock) {
    let lock = Lock {
        owner: image.owner,
        op: image.op,
        since: Tick(now.0.saturating_sub(image.age_us)),
        serial: image.serial,
        token: image.token,
        flags: image.flags,
        queue: image.queue,
        granted: image.granted,
        requested: image.requested,
        told: image.told,
        status: image.status,
        marks: LockFlags::from_bits_truncate(image.marks),
        ..Lock::blank(image.session, image.lock, place)
    };
    table.restore_lock(place, lock, image.unstored, false);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{request, step, table_of};

    #[test]
    fn an_image_lists_locks_in_queue_order() {
        let mut table = table_of(3);
        for (session, mode) in [(1, Mode::Pr), (2, Mode::Pr), (3, Mode::Ex)] {
            let input = request(session, 1, "values", mode, RequestFlags::empty());
            step(&mut table, 0, input);
        }
        let summary = |entry| match entry {
            ImageEntry::Lock(lock) => Some((lock.session.0, lock.queue, lock.told)),
            _ => None,
        };
        let places: Vec<_> = entries(&table, Tick(0))
            .into_iter()
            .filter_map(summary)
            .collect();
        assert_eq!(
            places,
            [
                (2, Queue::Granted, Mode::Ex),
                (1, Queue::Granted, Mode::Ex),
                (3, Queue::Waiting, Mode::Nl)
            ]
        );
    }
}
