//! Splits the buffer of a read or write into *pieces* by the kind of memory behind it: plain memory, or a mapped file
//! of the volume, whose pages need a glock. The node knows its own mappings, so this touches no page.

use std::ops::Range;
use std::sync::Arc;

use fs_core::direct_io::Access;
use fs_core::limits::PAGE_BYTES;

use super::UserBuf;
use crate::cache::{Cache, Share, Vma};

/// The maximum length of a piece in a private mapping. Such a piece is *bounced*: copied whole through a buffer of the
/// node, whose size is limited.
const PRIVATE_BYTES: usize = 1 << 20;

/// The most pages that are read together with a missing page of a buffer: 1 MiB.
const FOLLOWING_MAX: usize = 256;

/// The memory behind a piece of a buffer.
#[derive(Clone, Debug)]
pub(super) enum MemoryKind {
    /// Not a mapping of the volume. Only the kernel knows whether the address is valid.
    Plain,
    /// In a mapping. A piece in a shared mapping lies in one page.
    Mapped(Arc<Vma>),
}

/// A piece of a buffer.
#[derive(Clone, Debug)]
pub(super) struct Piece {
    pub(super) addr: usize,
    pub(super) len: usize,
    /// The offset from the start of the I/O.
    pub(super) at: usize,
    pub(super) kind: MemoryKind,
    /// Whether it goes through bounce memory.
    pub(super) bounced: bool,
}

impl Piece {
    /// Returns the piece's mapping if that is shared.
    pub(super) fn shared(&self) -> Option<&Arc<Vma>> {
        match &self.kind {
            MemoryKind::Mapped(vma) if vma.share() == Share::Shared => Some(vma),
            _ => None,
        }
    }

    /// Checks that the piece's mapping allows `access`. The kernel checks plain memory.
    pub(super) fn allows(&self, access: Access) -> bool {
        match &self.kind {
            MemoryKind::Plain => true,
            MemoryKind::Mapped(vma) => access == Access::Read || vma.writable(),
        }
    }

    pub(super) const fn end(&self) -> usize {
        self.at + self.len
    }
}

/// Splits the first `total` bytes of `bufs` into pieces. Pieces in private mappings are bounced, because their pages
/// may be private copies that the cache does not have.
pub(super) fn cut(cache: &Cache, bufs: &[UserBuf], total: usize) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let mut at = 0;
    for buf in bufs {
        let end = buf.addr.saturating_add(buf.len.min(total - at));
        let mut addr = buf.addr;
        while addr < end {
            let vma = cache.vma_at(addr);
            let len = match &vma {
                Some(vma) if vma.share() == Share::Shared => {
                    let page_end = (addr / PAGE_BYTES + 1) * PAGE_BYTES;
                    end.min(page_end) - addr
                }
                Some(vma) => end.min(vma.end()).min(addr + PRIVATE_BYTES) - addr,
                None => {
                    cache
                        .next_vma_start(addr)
                        .map_or(end, |start| end.min(start))
                        - addr
                }
            };
            let bounced = vma
                .as_ref()
                .is_some_and(|vma| vma.share() == Share::Private);
            let kind = vma.map_or(MemoryKind::Plain, MemoryKind::Mapped);
            pieces.push(Piece {
                addr,
                len,
                at,
                kind,
                bounced,
            });
            addr += len;
            at += len;
        }
    }
    pieces
}

/// Counts the bytes before the first piece whose mapping does not allow `access`.
pub(super) fn allowed(pieces: &[Piece], access: Access) -> usize {
    let bad = pieces.iter().find(|piece| !piece.allows(access));
    bad.map_or_else(|| pieces.last().map_or(0, Piece::end), |piece| piece.at)
}

/// Counts the pieces after `pieces[0]` that continue its shared mapping and start before byte `end` of the I/O, so that
/// one read from the volume fetches all their pages.
pub(super) fn following(pieces: &[Piece], end: usize) -> usize {
    let mapping = |piece: &Piece| piece.shared().map(Arc::as_ptr);
    let continues = |pair: &&[Piece]| {
        let (piece, next) = (&pair[0], &pair[1]);
        let is_adjacent = next.addr == piece.addr + piece.len;
        is_adjacent
            && next.at < end
            && next.bounced == piece.bounced
            && mapping(next) == mapping(piece)
    };
    pieces
        .windows(2)
        .take(FOLLOWING_MAX)
        .take_while(continues)
        .count()
}

/// Returns the parts of `pieces` that lie in the bytes `range` of the I/O.
pub(super) fn within(pieces: &[Piece], range: Range<usize>) -> Vec<Piece> {
    let first = pieces.partition_point(|piece| piece.end() <= range.start);
    let clip = |piece: &Piece| {
        let (from, to) = (piece.at.max(range.start), piece.end().min(range.end));
        Piece {
            addr: piece.addr + (from - piece.at),
            len: to - from,
            at: from,
            ..piece.clone()
        }
    };
    let overlapping = pieces[first..]
        .iter()
        .take_while(|piece| piece.at < range.end);
    overlapping.map(clip).collect()
}
