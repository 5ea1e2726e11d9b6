//! Presents the model's stored file, which consists of *cells* of half a page, as the bytes that the real code expects.

use std::ops::Range;

use fs_core::kernel_cache::Kind;
use fs_core::kernel_size::Attributes;
use fs_core::mounted_file::{Contents, Seen};

use super::file::{Broken, File};

const CELL_BYTES: usize = fs_core::limits::PAGE_BYTES / 2;

pub(super) const fn offset(cell: usize) -> u64 {
    (cell * CELL_BYTES) as u64
}

pub(super) const fn cell_at(offset: u64) -> usize {
    offset as usize / CELL_BYTES
}

pub(super) fn bytes_of(cells: &[u8]) -> Vec<u8> {
    Vec::from_iter(cells.iter().map(|&cell| [cell; CELL_BYTES])).into_flattened()
}

pub(super) const fn seen(cells: usize) -> Seen {
    let (size, rights) = (offset(cells), [0; 3]);
    Seen {
        attributes: Attributes { size, rights },
        is_first: false,
    }
}

/// The stored file, as the target of a request of this kind.
pub(super) struct Target<'a> {
    pub(super) file: &'a mut File,
    pub(super) kind: Kind,
}

impl Contents for Target<'_> {
    type Error = ();
    const TORN: () = ();

    fn size(&mut self) -> Result<u64, ()> {
        Ok(offset(self.file.size))
    }

    fn read(&mut self, bytes: Range<u64>) -> Result<Vec<u8>, ()> {
        let [start, end] = [bytes.start, bytes.end].map(|at| cell_at(at).min(self.file.size));
        Ok(bytes_of(&self.file.cells[start..end]))
    }

    fn write(&mut self, at: Option<u64>, data: &[u8]) -> Result<Range<u64>, ()> {
        let file = &mut *self.file;
        let start = at.map_or(file.size, cell_at);
        let end = start + data.len() / CELL_BYTES;
        if let Kind::Write { append: true, .. } = self.kind {
            let is_whole =
                !file.cells.contains(&data[0]) || file.cells[..start].ends_with(&data[..1]);
            file.require(is_whole && start == file.size, Broken::TornAppend);
            (start..end).for_each(|cell| file.stored(cell, data[0]));
        }
        if self.kind != Kind::WriteBack {
            file.size = file.size.max(end);
        }
        for cell in start..end.min(file.size) {
            file.cells[cell] = data[(cell - start) * CELL_BYTES];
        }
        Ok(offset(start)..offset(end))
    }
}
