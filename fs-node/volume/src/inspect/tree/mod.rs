//! `fs-node inspect tree`: streams a listing of all files on a gfs2 volume, each directory before its contents.

mod content;
mod entry;
mod json;
mod scan;

use std::io::Write;

use entry::Entry;
use fs_core::gfs2::Error;
use fs_core::gfs2::disk::FileType;
use glockwork_common::size;
use json::Array;
use scan::{Scan, Target, Visit};

use super::error::damage_text;
use super::text::Escaped;
use super::view::link_target;
use super::{InspectError, View};

/// The number of errors found, and the first one.
#[derive(Default)]
struct Damage {
    count: u64,
    first: Option<String>,
}

impl Damage {
    fn note(&mut self, path: &[u8], error: &Error) {
        self.count += 1;
        let error = damage_text(error);
        self.first
            .get_or_insert_with(|| format!("/{}: {error}", Escaped(path)));
    }
}

/// Prints each file as soon as it is read. Continues past damage, and returns it as an error at the end.
pub(super) fn show(
    view: &View<'_>,
    json: bool,
    content: bool,
    out: &mut dyn Write,
) -> Result<(), InspectError> {
    let mut damage = Damage::default();
    let mut scan = Scan::new(view);
    if json {
        let mut array = Array::begin(out)?;
        while let Some(visit) = scan.next() {
            let entry = Entry::new(view, &visit, content);
            array.push(&entry)?;
            if let Some(error) = entry.error.into_inner() {
                damage.note(visit.path, &error);
            }
        }
        array.end()?;
    } else {
        writeln!(out, "{:>10}  {:>10}  NAME", "INODE", "SIZE")?;
        while let Some(visit) = scan.next() {
            if let Some(error) = write_line(view, &visit, out)? {
                damage.note(visit.path, &error);
            }
            out.flush()?;
        }
    }
    view.damage(damage.count, damage.first.as_ref())
}

/// Writes one file's line of the indented text output, and returns any damage found in it.
fn write_line(
    view: &View<'_>,
    visit: &Visit<'_>,
    out: &mut dyn Write,
) -> Result<Option<Error>, InspectError> {
    let indent = 2 * visit.depth;
    let name = visit
        .path
        .rsplit(|&byte| byte == b'/')
        .next()
        .unwrap_or_default();
    let name = Escaped(name);
    let mut error = visit.error.clone();
    match &visit.target {
        Target::Inode(inode) => {
            let number = inode.inum.address;
            let kind = inode.file_type();
            let size = match kind {
                Some(FileType::Regular) => size::brief(inode.size),
                _ => String::new(),
            };
            write!(out, "{number:>10}  {size:>10}  {:indent$}{name}", "")?;
            match kind {
                Some(FileType::Directory) => write!(out, "/")?,
                Some(FileType::Link) => match link_target(view.blocks, inode) {
                    Ok(target) => write!(out, " -> {}", Escaped(&target))?,
                    Err(found) => error = error.or(Some(found)),
                },
                Some(FileType::CharacterDevice | FileType::BlockDevice) => {
                    let (major, minor) = inode.device;
                    write!(out, " ({major}:{minor})")?;
                }
                _ => {}
            }
        }
        Target::HardLink(path) => {
            let number = visit.dirent.map_or(0, |dirent| dirent.inode);
            write!(
                out,
                "{number:>10}  {:>10}  {:indent$}{name} = /{}",
                "",
                "",
                Escaped(path)
            )?;
        }
        Target::Unreadable => write!(out, "{:>10}  {:>10}  {:indent$}{name}", "", "", "")?,
    }
    match &error {
        Some(error) => writeln!(out, "  ! {}", damage_text(error))?,
        None => writeln!(out)?,
    }
    Ok(error)
}
