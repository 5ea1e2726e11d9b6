//! Reads and writes that bypass this host's page cache, which may be stale because other hosts write to the volume.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt};

use fs_core::limits::PAGE_BYTES;
use rustix::fs::{AtFlags, OFlags, SeekFrom, StatxFlags, fcntl_getfl, fcntl_setfl, statx};
use rustix::io::Errno;

/// A file or block device that accepts any offset, length and buffer, although `O_DIRECT` accepts only whole sectors.
#[derive(Debug)]
pub(crate) struct DirectFile {
    file: File,
    sector_bytes: usize,
}

impl DirectFile {
    /// Switches to direct I/O, unless `file` is an image on a filesystem that does not support direct I/O.
    pub(crate) fn new(file: File) -> io::Result<Self> {
        let kind = file.metadata()?.file_type();
        let direct = || fcntl_setfl(&file, fcntl_getfl(&file)? | OFlags::DIRECT);
        let sector_bytes = if kind.is_block_device() {
            direct()?;
            rustix::fs::ioctl_blksszget(&file)? as usize
        } else {
            match direct() {
                Ok(()) => sector_of_image(&file),
                Err(Errno::INVAL) => 1,
                Err(errno) => return Err(errno.into()),
            }
        };
        Ok(Self { file, sector_bytes })
    }

    /// Returns the file, for calls that transfer no data.
    pub(crate) const fn file(&self) -> &File {
        &self.file
    }

    /// Returns the size in bytes, which a block device's metadata do not report.
    pub(crate) fn size(&self) -> io::Result<u64> {
        Ok(rustix::fs::seek(&self.file, SeekFrom::End(0))?)
    }

    /// Reads `length` bytes, or fewer at the end of the file.
    pub(crate) fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut memory = Vec::new();
        let (skip, sectors) = self.sectors(offset, length, &mut memory);
        let end = self.fill(offset - skip as u64, sectors)?.min(skip + length);
        Ok(sectors[skip.min(end)..end].to_vec())
    }

    /// Writes all of `bytes`. The caller must be the only writer, because a partial sector is read and rewritten whole.
    pub(crate) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut memory = Vec::new();
        let (skip, sectors) = self.sectors(offset, bytes.len(), &mut memory);
        let start = offset - skip as u64;
        let old = match sectors.len() == bytes.len() {
            true => sectors.len(),
            false => self.fill(start, sectors)?,
        };
        sectors[skip..][..bytes.len()].copy_from_slice(bytes);
        self.file.write_all_at(sectors, start)?;
        let kept = old.max(skip + bytes.len());
        if kept < sectors.len() {
            // The image ended inside this sector.
            self.file.set_len(start + kept as u64)?;
        }
        Ok(())
    }

    /// Returns a range's offset in its first sector, and an aligned part of `memory` that holds all its sectors.
    fn sectors<'a>(
        &self,
        offset: u64,
        length: usize,
        memory: &'a mut Vec<u8>,
    ) -> (usize, &'a mut [u8]) {
        let skip = (offset % self.sector_bytes as u64) as usize;
        let length = (skip + length).next_multiple_of(self.sector_bytes);
        let alignment = self.sector_bytes.max(PAGE_BYTES);
        *memory = vec![0; length + alignment];
        let address = memory.as_ptr().addr();
        let start = address.next_multiple_of(alignment) - address;
        (skip, &mut memory[start..][..length])
    }

    /// Reads sectors up to the end of the file, and returns the byte count.
    fn fill(&self, offset: u64, sectors: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < sectors.len() && done.is_multiple_of(self.sector_bytes) {
            match self
                .file
                .read_at(&mut sectors[done..], offset + done as u64)
            {
                Ok(0) => break,
                Ok(bytes) => done += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }
}

/// Returns the alignment for direct I/O on a regular file, or the page size if its filesystem does not report one.
fn sector_of_image(file: &File) -> usize {
    match statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) {
        Ok(status) if status.stx_dio_offset_align > 0 => status.stx_dio_offset_align as usize,
        _ => PAGE_BYTES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_sectors_leave_their_neighbours_and_the_size_alone() {
        let mut expected: Vec<u8> = (0..9000_u32).map(|at| (at % 251) as u8).collect();
        let file = tempfile::tempfile().expect("a file");
        file.write_all_at(&expected, 0).expect("written");
        let file = DirectFile {
            sector_bytes: 4096,
            ..DirectFile::new(file).expect("direct")
        };
        for (offset, length) in [(0, 512), (4000, 200), (4096, 4096), (8500, 100)] {
            expected[offset..][..length].fill(length as u8);
            let bytes = &expected[offset..][..length];
            file.write(offset as u64, bytes).expect("written");
            assert_eq!(file.read(0, 20_000).expect("read"), expected);
            assert_eq!(file.read(offset as u64, length).expect("read"), bytes);
        }
        assert!(file.read(9500, 100).expect("read").is_empty());
    }
}
