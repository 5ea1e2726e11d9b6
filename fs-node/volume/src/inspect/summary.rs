//! The default output of `fs-node inspect`: a gfs2 volume's format, size, usage, journals and lock settings.

use std::io::Write;

use fs_core::gfs2::journal;
use glockwork_common::size;
use serde::Serialize;

use super::journals::{JournalView, State};
use super::text::{count, field, lock_settings, write_json};
use super::{InspectError, View, journals};
use crate::mkfs::Uuid;

#[derive(Serialize)]
struct Document<'a> {
    format: u32,
    block_size: u64,
    /// The size of the file or device.
    bytes: u64,
    /// The number of allocatable blocks.
    blocks: i64,
    free: i64,
    inodes: i64,
    resource_groups: usize,
    lock_protocol: &'a str,
    lock_table: &'a str,
    uuid: String,
    journals: Vec<JournalView>,
}

pub(super) fn show(view: &View<'_>, json: bool, out: &mut dyn Write) -> Result<(), InspectError> {
    let superblock = view.superblock;
    let system = view.system()?;
    let numbers = journal::numbers(view.blocks, system.statfs);
    let numbers = numbers.map_err(|source| view.error(source))?;
    let block_size = superblock.geometry.block_bytes() as u64;
    let document = Document {
        format: superblock.format,
        block_size,
        bytes: view.length.saturating_mul(block_size),
        blocks: numbers.total,
        free: numbers.free,
        inodes: numbers.dinodes,
        resource_groups: view.index.groups().len(),
        lock_protocol: &superblock.lock_protocol,
        lock_table: &superblock.lock_table,
        uuid: Uuid(superblock.uuid).to_string(),
        journals: journals::examine(view, &system),
    };
    if json {
        return Ok(write_json(out, &document)?);
    }
    let used = document.blocks.saturating_sub(document.free).max(0) as u64;
    let all = document.blocks.max(1) as u64;
    let blocks = format!(
        "{} blocks of {} bytes",
        count(view.length),
        count(block_size)
    );
    let used = format!(
        "{} of {} ({} %), {} inodes",
        size::brief(used.saturating_mul(block_size)),
        size::brief(all.saturating_mul(block_size)),
        used.saturating_mul(100) / all,
        count(document.inodes.max(0) as u64),
    );
    field(out, "volume", view.name.display())?;
    field(out, "format", format_args!("gfs2, {}", document.format))?;
    let bytes = size::brief(document.bytes);
    field(out, "size", format_args!("{bytes}, {blocks}"))?;
    field(out, "used", used)?;
    let groups = count(document.resource_groups as u64);
    field(out, "groups", format_args!("{groups} resource groups"))?;
    field(out, "journals", describe_journals(&document.journals))?;
    let locks = lock_settings(document.lock_protocol, document.lock_table);
    field(out, "locks", locks)?;
    field(out, "uuid", document.uuid)?;
    Ok(())
}

/// Formats the number of journals, and lists those that are not clean.
fn describe_journals(journals: &[JournalView]) -> String {
    let count = journals.len();
    let of = |state, name: &str| {
        let some = journals.iter().filter(|one| one.state == state);
        let some: Vec<String> = some.map(|one| one.journal.to_string()).collect();
        (!some.is_empty()).then(|| format!("{name}: {}", some.join(", ")))
    };
    let unclean = [of(State::Dirty, "dirty"), of(State::Damaged, "damaged")];
    match (unclean.into_iter().flatten().collect::<Vec<_>>(), count) {
        (unclean, _) if !unclean.is_empty() => {
            format!("{count}; {}", unclean.join("; "))
        }
        (_, 1) => "1, clean".into(),
        _ => format!("{count}, all clean"),
    }
}
