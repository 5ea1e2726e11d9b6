//! `fs-node inspect tree`: streams a listing of all files on a gfs2 volume, each directory before its contents.

mod content;
mod entry;
mod json;
mod outline;
mod walk;

use std::io::Write;

use fs_core::gfs2::Error;

use super::error::damage_text;
use super::{InspectError, View};
use entry::Entry;
use json::Array;
use walk::Walk;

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
            .get_or_insert_with(|| format!("/{}: {error}", super::text::Shown(path)));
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
    let mut walk = Walk::new(view);
    if json {
        let mut array = Array::begin(out)?;
        while let Some(visit) = walk.next() {
            let entry = Entry::new(view, &visit, content);
            array.push(&entry)?;
            if let Some(error) = entry.error.into_inner() {
                damage.note(visit.path, &error);
            }
        }
        array.end()?;
    } else {
        outline::head(out)?;
        while let Some(visit) = walk.next() {
            if let Some(error) = outline::line(view, &visit, out)? {
                damage.note(visit.path, &error);
            }
            out.flush()?;
        }
    }
    view.damage(damage.count, damage.first.as_ref())
}
