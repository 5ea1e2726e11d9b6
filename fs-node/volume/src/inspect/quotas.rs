//! `fs-node inspect quotas`: prints the limits, actual usage and recorded usage of a gfs2 volume's users and groups.

use std::io::Write;

use fs_core::gfs2::quota::{Duplicate, Pending};

use super::text::write_json;
use super::{InspectError, View};
use crate::quotas::{self, Document};

pub(super) fn show(view: &View<'_>, json: bool, out: &mut dyn Write) -> Result<(), InspectError> {
    let system = view.system()?;
    let quotas = quotas::read(view.blocks, &system, view.index);
    let (quotas, mut damaged) = quotas.map_err(|source| view.error(source))?;
    for files in &system.journals {
        let pending = Pending::read(view.blocks, files.quota);
        let pending = pending.map_err(|source| view.error(source))?;
        damaged.extend(pending.duplicates().iter().map(Duplicate::corrupt));
    }
    let documents = Document::all(&quotas, view.superblock.geometry);
    if json {
        write_json(out, &documents)?;
    } else {
        write!(out, "{}", quotas::table(&documents))?;
    }
    let first = damaged.first().map(ToString::to_string);
    view.damage(damaged.len() as u64, first.as_ref())
}
