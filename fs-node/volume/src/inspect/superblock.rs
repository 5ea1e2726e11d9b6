//! Prints the fields of a gfs2 volume's superblock, as text or JSON, for `fs-node inspect`.

use std::io::Write;

use fs_core::gfs2::disk::SUPERBLOCK_OFFSET;
use serde::Serialize;

use super::text::{count, fact};
use super::{InspectError, View};

#[derive(Serialize)]
struct Document<'a> {
    format: u32,
    block_size: usize,
    master: Number,
    root: Number,
    lock_protocol: &'a str,
    lock_table: &'a str,
    uuid: String,
}

/// Identifies an inode: `ino` is its block, and `formal` distinguishes the inodes that have used that block.
#[derive(Serialize)]
struct Number {
    ino: u64,
    formal: u64,
}

/// Formats a UUID in the standard hyphenated form.
pub(crate) fn uuid(bytes: [u8; 16]) -> String {
    let digits = super::text::hex(&bytes);
    let parts = [0..8, 8..12, 12..16, 16..20, 20..32];
    parts.map(|part| &digits[part]).join("-")
}

pub(super) fn show(view: &View<'_>, json: bool, out: &mut dyn Write) -> Result<(), InspectError> {
    let superblock = view.superblock;
    let number = |inum: fs_core::gfs2::disk::Inum| Number {
        ino: inum.address,
        formal: inum.formal,
    };
    let document = Document {
        format: superblock.format,
        block_size: superblock.geometry.block_bytes(),
        master: number(superblock.master),
        root: number(superblock.root),
        lock_protocol: &superblock.lock_protocol,
        lock_table: &superblock.lock_table,
        uuid: uuid(superblock.uuid),
    };
    if json {
        serde_json::to_writer_pretty(&mut *out, &document)?;
        return Ok(writeln!(out)?);
    }
    let place = SUPERBLOCK_OFFSET >> superblock.geometry.block_shift();
    let inode = |number: &Number| format!("inode {}, formal number {}", number.ino, number.formal);
    fact(out, "superblock", format_args!("block {place}"))?;
    fact(out, "format", document.format)?;
    fact(
        out,
        "block size",
        format_args!("{} bytes", count(document.block_size as u64)),
    )?;
    fact(out, "master", inode(&document.master))?;
    fact(out, "root", inode(&document.root))?;
    fact(out, "lock protocol", document.lock_protocol)?;
    fact(out, "lock table", document.lock_table)?;
    fact(out, "uuid", document.uuid)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn uuid_is_formatted_with_hyphens() {
        let bytes = std::array::from_fn(|at| at as u8);
        let text = "00010203-0405-0607-0809-0a0b0c0d0e0f";
        assert_eq!(super::uuid(bytes), text);
    }
}
