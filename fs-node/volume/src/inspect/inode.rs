//! `fs-node inspect inode`: prints a gfs2 inode's fields and extended attributes, as text or as JSON.

use std::collections::BTreeMap;
use std::io::Write;

use fs_core::gfs2::disk::{BlockState, Dinode, DinodeFlags, FileType, Time};
use fs_core::gfs2::space::Bitmap;
use fs_core::gfs2::{Error, attribute};
use glockwork_common::size;
use serde::Serialize;

use super::text::{Escaped, count, field, hex, timestamp, write_json};
use super::view::link_target;
use super::{InspectError, View, Which};

/// Longer values of extended attributes are truncated in the text output.
const VALUE_BYTES_SHOWN: usize = 64;

/// Returns the short name of a file type, as used in JSON.
pub(super) const fn type_name(kind: FileType) -> &'static str {
    match kind {
        FileType::Fifo => "fifo",
        FileType::CharacterDevice => "chr",
        FileType::Directory => "dir",
        FileType::BlockDevice => "blk",
        FileType::Regular => "file",
        FileType::Link => "symlink",
        FileType::Socket => "sock",
    }
}

#[derive(Serialize)]
struct Document {
    ino: u64,
    formal: u64,
    /// The state of the inode's block in the bitmap.
    state: Option<&'static str>,
    r#type: &'static str,
    mode: String,
    uid: u32,
    gid: u32,
    nlink: u32,
    size: u64,
    /// In filesystem blocks, like the block numbers below.
    blocks: u64,
    atime: (i64, u32),
    mtime: (i64, u32),
    ctime: (i64, u32),
    /// Major and minor.
    device: Option<(u32, u32)>,
    target: Option<String>,
    flags: Vec<String>,
    generation: u64,
    height: u16,
    depth: u16,
    entries: u32,
    goal_meta: u64,
    goal_data: u64,
    /// The block of its extended attributes.
    eattr: u64,
    /// Values in hexadecimal, by name. Bytes of a name that are not text are escaped.
    xattrs: BTreeMap<String, String>,
}

/// Returns the flags' names without their common prefix, and any unnamed bits as one number.
fn flags(flags: DinodeFlags) -> Vec<String> {
    let names = flags.iter_names().map(|(name, _)| name.to_lowercase());
    let known = DinodeFlags::all().iter_names();
    let known = known.fold(0, |bits, (_, flag)| bits | flag.bits());
    let rest = flags.bits() & !known;
    let rest = (rest != 0).then(|| format!("{rest:#x}"));
    names.chain(rest).collect()
}

/// Formats a value as text if possible, otherwise in hexadecimal. Truncates a long value.
fn format_value(value: &[u8]) -> String {
    let is_text = str::from_utf8(value).is_ok_and(|text| !text.contains(char::is_control));
    if value.len() > VALUE_BYTES_SHOWN {
        let first = &value[..VALUE_BYTES_SHOWN / 2];
        return format!("0x{}... ({})", hex(first), size::brief(value.len() as u64));
    }
    match is_text {
        true => format!("\"{}\"", Escaped(value)),
        false => format!("0x{}", hex(value)),
    }
}

/// Returns a block's state in the bitmap, or `None` if it is in no resource group.
fn state(view: &View<'_>, number: u64) -> Result<Option<&'static str>, Error> {
    let Some(at) = view.index.group_of(number) else {
        return Ok(None);
    };
    let group = view.index.groups()[at];
    let offset = (number - group.data_start) as u32;
    let part = Bitmap::new(group, view.superblock.geometry).part_of(offset);
    let block = view.blocks.read(part.block, view.index.glock(at))?;
    Ok(Some(match part.state(&block, offset) {
        BlockState::Free => "free",
        BlockState::Used => "used",
        BlockState::Unlinked => "unlinked",
        BlockState::Dinode => "dinode",
    }))
}

pub(super) fn show(
    view: &View<'_>,
    which: &Which,
    json: bool,
    out: &mut dyn Write,
) -> Result<(), InspectError> {
    let inode = view.find(which)?;
    let kind = inode.file_type().expect("a decoded inode has a type");
    let number = inode.inum.address;
    let error = |source| view.error(source);
    let is_device = matches!(kind, FileType::CharacterDevice | FileType::BlockDevice);
    let target = match kind {
        FileType::Link => Some(link_target(view.blocks, &inode).map_err(error)?),
        _ => None,
    };
    let timestamp = |time: Time| (time.seconds, time.nanoseconds);
    let mut document = Document {
        ino: number,
        formal: inode.inum.formal,
        state: state(view, number).map_err(error)?,
        r#type: type_name(kind),
        mode: format!("{:04o}", inode.mode & 0o7777),
        uid: inode.uid,
        gid: inode.gid,
        nlink: inode.links,
        size: inode.size,
        blocks: inode.blocks,
        atime: timestamp(inode.accessed),
        mtime: timestamp(inode.modified),
        ctime: timestamp(inode.changed),
        device: is_device.then_some(inode.device),
        target: target.map(|target| Escaped(&target).to_string()),
        flags: flags(inode.flags),
        generation: inode.generation,
        height: inode.height,
        depth: inode.depth,
        entries: inode.entries,
        goal_meta: inode.goal_metadata,
        goal_data: inode.goal_data,
        eattr: inode.attributes,
        xattrs: BTreeMap::new(),
    };
    if !json {
        write_fields(view, &inode, &document, out)?;
    }
    // The fields above are printed first because they do not depend on the attribute blocks.
    for attribute in attribute::list(view.blocks, &inode).map_err(error)? {
        let value = attribute::value(view.blocks, &inode, &attribute).map_err(error)?;
        let name = Escaped(&attribute.full_name()).to_string();
        if json {
            document.xattrs.insert(name, hex(&value));
        } else {
            writeln!(out, "  {name} = {}", format_value(&value))?;
        }
    }
    if json {
        write_json(out, &document)?;
    }
    Ok(())
}

/// Prints the fields that are stored in the inode's own block.
fn write_fields(
    view: &View<'_>,
    inode: &Dinode,
    document: &Document,
    out: &mut dyn Write,
) -> std::io::Result<()> {
    let (number, formal) = (inode.inum.address, inode.inum.formal);
    let numbers = format!("{number} ({number:#x}), formal number {formal}");
    field(out, "inode", numbers)?;
    if let Some(state) = document.state.filter(|&state| state != "dinode") {
        field(
            out,
            "state",
            format_args!("{state}, according to the bitmap"),
        )?;
    }
    field(out, "type", describe_type(inode, document))?;
    field(out, "mode", &document.mode)?;
    let owner = format!("uid {}, gid {}", inode.uid, inode.gid);
    field(out, "owner", owner)?;
    field(out, "links", inode.links)?;
    let bytes = match inode.size {
        0..1024 => String::new(),
        bytes => format!(" ({} bytes)", count(bytes)),
    };
    field(
        out,
        "size",
        format_args!("{}{bytes}", size::brief(inode.size)),
    )?;
    field(out, "blocks", count(inode.blocks))?;
    field(out, "accessed", timestamp(inode.accessed))?;
    field(out, "modified", timestamp(inode.modified))?;
    field(out, "changed", timestamp(inode.changed))?;
    let flags = match &document.flags[..] {
        [] => "none".into(),
        flags => flags.join(", "),
    };
    field(out, "flags", flags)?;
    field(out, "tree", tree(view, inode))?;
    let (metadata, data) = (inode.goal_metadata, inode.goal_data);
    field(out, "goals", format!("metadata {metadata}, data {data}"))?;
    field(out, "generation", inode.generation)?;
    let is_indirect = inode.flags.contains(DinodeFlags::EA_INDIRECT);
    let attributes = match inode.attributes {
        0 => "none".into(),
        block if is_indirect => format!("in blocks that block {block} points to"),
        block => format!("in block {block}"),
    };
    field(out, "attributes", attributes)
}

fn describe_type(inode: &Dinode, document: &Document) -> String {
    match (document.device, &document.target) {
        (Some((major, minor)), _) => return format!("{} {major}:{minor}", document.r#type),
        (_, Some(target)) => return format!("symlink to {target}"),
        _ => {}
    }
    if !inode.is_directory() {
        return document.r#type.into();
    }
    let entries = count(inode.entries.into());
    match inode.flags.contains(DinodeFlags::EXHASH) {
        false => format!("dir, {entries} entries in the inode's block"),
        true => format!(
            "dir, {entries} entries in a hash table of {} pointers",
            count(1 << inode.depth)
        ),
    }
}

/// Describes the height of the metadata tree, and how much data it can address.
fn tree(view: &View<'_>, inode: &Dinode) -> String {
    let geometry = view.superblock.geometry;
    let bytes = geometry.data_bytes(inode.is_directory()) as u64;
    match inode.height {
        0 => "height 0: the data is stored in the inode's block".into(),
        height => {
            let reach = geometry.reach(height.into()).saturating_mul(bytes);
            format!("height {height}, enough for {}", size::brief(reach))
        }
    }
}
