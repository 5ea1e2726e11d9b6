//! Blocks in ordinary memory, which direct I/O does not take: they go through memory that is aligned.

use std::io;

use fs_core::gfs2::Block;

use super::{RawBuf, Store};
use crate::filesystem::cache::AlignedBuf;

/// Blocks that lie one after the other are written at once, up to so many bytes.
const RUN_BYTES: usize = 1 << 20;

/// Reads one block.
///
/// # Errors
/// The device's; its end.
pub(crate) fn read_block(store: &dyn Store, offset: u64, bytes: usize) -> io::Result<Block> {
    let buf = AlignedBuf::new(bytes);
    let raw = RawBuf {
        addr: buf.addr(),
        len: bytes,
    };
    match store.read(offset, &[raw])? {
        done if done == bytes => Ok(Block::from(&buf[..bytes])),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Writes blocks, which come in the order of their numbers.
///
/// # Errors
/// The device's.
pub(crate) fn write_blocks<'a>(
    store: &dyn Store,
    block_bytes: usize,
    blocks: impl IntoIterator<Item = (u64, &'a Block)>,
) -> io::Result<()> {
    let mut blocks = blocks.into_iter().peekable();
    let mut run: Option<AlignedBuf> = None;
    while let Some((first, block)) = blocks.next() {
        let buf = run.get_or_insert_with(|| AlignedBuf::new(RUN_BYTES));
        buf[..block_bytes].copy_from_slice(block);
        let mut count = 1;
        let fits = |count: usize| (count + 1) * block_bytes <= RUN_BYTES;
        while let Some((_, block)) =
            blocks.next_if(|&(number, _)| number == first + count as u64 && fits(count))
        {
            buf[count * block_bytes..][..block_bytes].copy_from_slice(block);
            count += 1;
        }
        let raw = RawBuf {
            addr: buf.addr(),
            len: count * block_bytes,
        };
        if store.write(first * block_bytes as u64, &[raw])? != raw.len {
            return Err(io::ErrorKind::WriteZero.into());
        }
    }
    Ok(())
}
