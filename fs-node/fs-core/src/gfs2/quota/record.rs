//! gfs2's quota file, which all nodes share: a hidden file with the usage and limits of each user and group, one record
//! each, ordered by id. The parameter `all` is the block number of its inode.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::QuotaId;
use crate::gfs2::disk::{Dinode, QuotaRecord};
use crate::gfs2::{Blocks, Error, Transaction, file, inode};

/// How much of the file one read covers, in bytes. It is a whole number of records.
const PIECE_BYTES: u64 = (QuotaRecord::BYTES as u64) << 14;

/// Reads the record of `id` from the quota file `all`. An id without a record has no usage and no limit.
pub fn record(blocks: &dyn Blocks, all: u64, id: QuotaId) -> Result<QuotaRecord, Error> {
    let mut bytes = [0; QuotaRecord::BYTES];
    // Bytes past the end of the file are not read, and stay zero.
    file::read(blocks, &inode(blocks, all)?, offset_of(id), &mut bytes)?;
    Ok(QuotaRecord::decode(&bytes))
}

/// Iterates over the nonzero records of the quota file `all`, in index order ([`QuotaId::index`]), starting at index
/// `from`.
///
/// # Errors
/// [`Error::Corrupt`], [`Error::Io`]. The iterator can yield these too.
pub fn records(blocks: &dyn Blocks, all: u64, from: u64) -> Result<Records<'_>, Error> {
    Ok(Records {
        blocks,
        file: inode(blocks, all)?,
        piece: Vec::new(),
        first: from,
        next: from,
    })
}

/// See [`records`].
pub struct Records<'a> {
    blocks: &'a dyn Blocks,
    file: Dinode,
    /// The buffered part of the file. `first` is the index of its first record, and `next` that of the next to read.
    piece: Vec<u8>,
    first: u64,
    next: u64,
}

impl Records<'_> {
    /// Buffers the next part of the file that has data, or returns `None` if there is no more.
    fn advance(&mut self) -> Result<Option<()>, Error> {
        const RECORD: u64 = QuotaRecord::BYTES as u64;
        // Ids can be far apart, so the file is sparse. Skip its holes.
        let from = self.next.saturating_mul(RECORD);
        let Some(data) = file::seek_data(self.blocks, &self.file, from)? else {
            return Ok(None);
        };
        self.first = data / RECORD;
        self.next = self.first;
        let rest = self.file.size.div_ceil(RECORD) - self.first;
        let bytes = rest.saturating_mul(RECORD).min(PIECE_BYTES);
        self.piece.clear();
        self.piece.resize(bytes as usize, 0);
        file::read(
            self.blocks,
            &self.file,
            self.first * RECORD,
            &mut self.piece,
        )?;
        Ok(Some(()))
    }
}

impl Iterator for Records<'_> {
    type Item = Result<(QuotaId, QuotaRecord), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let at = (self.next - self.first) as usize * QuotaRecord::BYTES;
            if at == self.piece.len() {
                match self.advance() {
                    Ok(Some(())) => continue,
                    Ok(None) => return None,
                    Err(error) => {
                        // End the iteration after this error.
                        self.file.size = 0;
                        self.first = self.next;
                        self.piece.clear();
                        return Some(Err(error));
                    }
                }
            }
            let record = QuotaRecord::decode(&self.piece[at..]);
            let id = QuotaId::of_index(self.next)?;
            self.next += 1;
            if record != QuotaRecord::default() {
                return Some(Ok((id, record)));
            }
        }
    }
}

/// Writes the record of `id` to the quota file `all`.
///
/// # Errors
/// As [`file::write`].
pub fn set_record(
    transaction: &mut Transaction<'_>,
    all: u64,
    id: QuotaId,
    record: QuotaRecord,
) -> Result<(), Error> {
    let mut dinode = inode(transaction, all)?;
    let mut bytes = [0; QuotaRecord::BYTES];
    file::read(transaction, &dinode, offset_of(id), &mut bytes)?;
    record.encode(&mut bytes);
    let mut done = 0;
    while done < bytes.len() {
        let offset = offset_of(id) + done as u64;
        done += file::write(transaction, &mut dinode, offset, &bytes[done..])?;
    }
    Ok(())
}

/// Adds a node's usage changes to the quota file `all`, and returns the updated records. The caller holds the glocks of
/// these quotas and of the file's inode. It must subtract the same changes from the node's quota change file
/// ([`super::Pending::add`]).
///
/// # Errors
/// As [`file::write`].
pub fn publish(
    transaction: &mut Transaction<'_>,
    all: u64,
    changes: &BTreeMap<QuotaId, i64>,
) -> Result<Vec<(QuotaId, QuotaRecord)>, Error> {
    let mut now = Vec::with_capacity(changes.len());
    for (&id, &change) in changes {
        let mut record = record(transaction, all, id)?;
        record.value = record.value.saturating_add(change);
        set_record(transaction, all, id, record)?;
        now.push((id, record));
    }
    Ok(now)
}

const fn offset_of(id: QuotaId) -> u64 {
    id.index() * QuotaRecord::BYTES as u64
}
