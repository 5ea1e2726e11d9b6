//! Finds a journal's newest log header by binary search, because reading the whole journal would be slow.
//!
//! The journal is a circular log. Its writer overwrites the positions in order, and writes a header only when all
//! earlier blocks are durable. So, starting from any header, the sequence numbers rise until the newest header, and all
//! remaining headers have lower numbers than the starting header. For example, a journal that has wrapped around may
//! hold the headers 7, 8, 9, 4, 5, 6.
//!
//! A crash during a flush cannot disturb this order. The interrupted flush destroys only some of the oldest headers,
//! although in any pattern, and a torn header fails its checksum. File data cannot be mistaken for a header or a
//! descriptor, because the journal escapes gfs2's magic number in data blocks.

use super::Journal;
use crate::gfs2::disk::{BlockHeader, BlockKind, Descriptor, DescriptorKind, LogHeader};
use crate::gfs2::{Blocks, Error};

/// The initial and the maximum number of blocks that a scan reads with one request.
const STEP_BLOCKS_MIN: u32 = 4;
const STEP_BLOCKS_MAX: u32 = 64;

/// How many blocks after the search result are checked for a newer header, in case the disk has lost a write.
const CHECKED_BLOCKS: u32 = 64;

/// How often the search restarts from such a newer header. A limit is needed because a journal that is in use may
/// always have a newer header.
const ROUNDS_MAX: usize = 4;

pub(super) struct Search<'a> {
    pub(super) blocks: &'a dyn Blocks,
    pub(super) journal: &'a Journal,
}

impl Search<'_> {
    /// Returns the newest intact header. If the journal is in use, the result is at least as new as the newest header
    /// was when the search began.
    pub(super) fn newest(&self) -> Result<Option<LogHeader>, Error> {
        let Some(mut newest) = self.first_header(0, self.journal.length())? else {
            return Ok(None);
        };
        for _ in 0..ROUNDS_MAX {
            newest = self.bisect(newest)?;
            match self.newer_nearby(&newest)? {
                Some(newer) => newest = newer,
                None => break,
            }
        }
        Ok(Some(newest))
    }

    fn bisect(&self, mut newest: LogHeader) -> Result<LogHeader, Error> {
        // A newer header can only be within this many blocks after `newest`.
        let mut open = self.journal.length() - 1;
        while open > 0 {
            let skipped = open / 2;
            let middle = self.journal.after(newest.position, 1 + skipped);
            match self.first_header(middle, open - skipped)? {
                Some(header) if header.sequence > newest.sequence => {
                    open -= self.journal.distance(newest.position, header.position);
                    newest = header;
                }
                _ => open = skipped,
            }
        }
        Ok(newest)
    }

    fn newer_nearby(&self, than: &LogHeader) -> Result<Option<LogHeader>, Error> {
        let count = CHECKED_BLOCKS.min(self.journal.length());
        self.journal.read_ahead(self.blocks, than.position, count);
        for position in (1..count)
            .rev()
            .map(|nth| self.journal.after(than.position, nth))
        {
            let header = header_at(position, &self.journal.read(self.blocks, position)?);
            if header
                .as_ref()
                .is_some_and(|it| it.sequence > than.sequence)
            {
                return Ok(header);
            }
        }
        Ok(None)
    }

    /// Returns the first header in the `count` blocks from `start` on. It may miss a header that an interrupted flush
    /// was about to overwrite.
    fn first_header(&self, start: u32, count: u32) -> Result<Option<LogHeader>, Error> {
        let (mut nth, mut announced, mut step) = (0, 0, STEP_BLOCKS_MIN);
        while nth < count {
            let position = self.journal.after(start, nth);
            if nth >= announced {
                announced = count.min(nth + step);
                self.journal
                    .read_ahead(self.blocks, position, announced - nth);
                step = STEP_BLOCKS_MAX.min(4 * step);
            }
            let block = self.journal.read(self.blocks, position)?;
            if let Some(header) = header_at(position, &block) {
                return Ok(Some(header));
            }
            nth += 1;
            if let Some(copies) = copies_after(&block) {
                (nth, step) = (nth + copies, STEP_BLOCKS_MIN);
            }
        }
        Ok(None)
    }
}

fn header_at(position: u32, block: &[u8]) -> Option<LogHeader> {
    LogHeader::decode(block).filter(|header| header.position == position)
}

/// If the block is a descriptor, returns how many block copies follow it. A descriptor has no checksum, so it is
/// trusted only if its two counts agree.
fn copies_after(block: &[u8]) -> Option<u32> {
    BlockHeader::decode(block).filter(|it| it.kind == BlockKind::LogDescriptor as u32)?;
    let Descriptor {
        kind,
        length,
        count,
    } = Descriptor::decode(block)?;
    let is_sound = (count as usize) < block.len() / 8 && length == count + 1;
    (is_sound && kind != DescriptorKind::Revoke).then_some(count)
}
