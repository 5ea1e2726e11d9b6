//! Prints the fields of a gfs2 volume's superblock, as text or JSON, for `fs-node inspect`.

use std::io::Write;

use fs_core::gfs2::disk::SUPERBLOCK_OFFSET;
use serde::Serialize;

use super::text::{count, field, write_json};
use super::{InspectError, View};
use crate::mkfs::Uuid;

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
        uuid: Uuid(superblock.uuid).to_string(),
    };
    if json {
        return Ok(write_json(out, &document)?);
    }
    let place = SUPERBLOCK_OFFSET >> superblock.geometry.block_shift();
    let inode = |number: &Number| format!("inode {}, formal number {}", number.ino, number.formal);
    field(out, "superblock", format_args!("block {place}"))?;
    field(out, "format", document.format)?;
    let block_size = count(document.block_size as u64);
    field(out, "block size", format_args!("{block_size} bytes"))?;
    field(out, "master", inode(&document.master))?;
    field(out, "root", inode(&document.root))?;
    field(out, "lock protocol", document.lock_protocol)?;
    field(out, "lock table", document.lock_table)?;
    field(out, "uuid", document.uuid)?;
    Ok(())
}
