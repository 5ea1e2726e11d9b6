//! The text output of `fs-node inspect tree`: a volume's files as an indented list.

use std::io::Write;

use fs_core::gfs2::Error;
use fs_core::gfs2::disk::FileType;

use super::walk::{Found, Visit};
use crate::inspect::error::damage_text;
use crate::inspect::text::{Shown, size};
use crate::inspect::view::link_target;
use crate::inspect::{InspectError, View};

pub(super) fn head(out: &mut dyn Write) -> std::io::Result<()> {
    writeln!(out, "{:>10}  {:>10}  NAME", "INODE", "SIZE")
}

/// Writes the line for one file, and returns any damage found in it.
pub(super) fn line(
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
    let name = Shown(name);
    let mut error = visit.error.clone();
    match &visit.found {
        Found::Inode(inode) => {
            let number = inode.inum.address;
            let kind = inode.file_type();
            let size = match kind {
                Some(FileType::Regular) => size(inode.size),
                _ => String::new(),
            };
            write!(out, "{number:>10}  {size:>10}  {:indent$}{name}", "")?;
            match kind {
                Some(FileType::Directory) => write!(out, "/")?,
                Some(FileType::Link) => match link_target(view.blocks, inode) {
                    Ok(target) => write!(out, " -> {}", Shown(&target))?,
                    Err(found) => error = error.or(Some(found)),
                },
                Some(FileType::CharacterDevice | FileType::BlockDevice) => {
                    let (major, minor) = inode.device;
                    write!(out, " ({major}:{minor})")?;
                }
                _ => {}
            }
        }
        Found::Again(path) => {
            let number = visit.place.map_or(0, |place| place.inode);
            write!(
                out,
                "{number:>10}  {:>10}  {:indent$}{name} = /{}",
                "",
                "",
                Shown(path)
            )?;
        }
        Found::Nothing => write!(out, "{:>10}  {:>10}  {:indent$}{name}", "", "", "")?,
    }
    match &error {
        Some(error) => writeln!(out, "  ! {}", damage_text(error))?,
        None => writeln!(out)?,
    }
    Ok(error)
}
