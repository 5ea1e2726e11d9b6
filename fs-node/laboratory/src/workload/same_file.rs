//! The `same-file` stress workload: the buffer of an I/O is a mapping of the file that is being read or written, at the
//! same range or another. It also covers private mappings, mixed buffer lists and buffered I/O.
//!
//! Each of these cases has hung or failed in some kernel. On gfs2, a direct read into a mapping of the same range never
//! returns, and bcachefs refuses the corresponding write.
//!
//! A task writes only its own *region* of each file, which consists of *parts* the size of one I/O. It marks the data
//! with sequence numbers, and records these in its `ExpectedContents` for later checks.

use fs_node_filesystem::{Mapping, Protection, Share};
use rand::Rng;

use super::layout::{PAGE_BYTES, Span};
use super::picker::{BufferKind, Piece, split_span};
use super::step::{Abort, Call};
use super::worker::{Worker, load_page, region_buf};

impl Worker {
    /// Runs one operation of this workload.
    pub(super) fn same_file(&mut self) -> Result<(), Abort> {
        if self.next_is_read() {
            match self.rng.random_range(0..6) {
                0 | 1 => self.read_into_itself(true),
                2 => self.read_into_itself(false),
                3 => self.read_into_private(),
                4 => self.read_into_mixed_list(),
                _ => self.buffered_read(),
            }
        } else {
            match self.rng.random_range(0..6) {
                0 | 1 => self.write_from_itself(true),
                2 => self.write_from_itself(false),
                3 => self.write_from_private(),
                4 => self.write_from_mixed_list(),
                _ => self.buffered_write(),
            }
        }
    }

    /// Reads by direct I/O into a mapping of the same file, at the same range or in the next part.
    fn read_into_itself(&mut self, same_range: bool) -> Result<(), Abort> {
        let file = self.picker.target(&mut self.rng);
        let span = self.span_in_one_part();
        let to = self.same_or_in_next_part(span, same_range);
        self.read_into(Call::DirectRead, (file, span), (file, to))?;
        self.check_mapped(file, span)
    }

    /// Writes by direct I/O from a mapping of the same file, at the same range or in the next part.
    fn write_from_itself(&mut self, same_range: bool) -> Result<(), Abort> {
        let file = self.picker.target(&mut self.rng);
        let (span, sequence) = (self.span_in_one_part(), self.next_sequence());
        let from = self.same_or_in_next_part(span, same_range);
        self.store(file, from, sequence)?;
        let buf = self.mapped_buf(file, from);
        self.write_from(Call::DirectWrite, (file, span), buf, sequence)?;
        self.check_mapped(file, from)?;
        self.check_on_disk(file, span)
    }

    /// Writes by direct I/O from a private mapping of the same or another file. Its pages are either unmodified, or
    /// private copies that must never reach the mapped file.
    fn write_from_private(&mut self) -> Result<(), Abort> {
        let target = self.picker.target(&mut self.rng);
        let source = self.same_or_other(target);
        let (span, sequence) = (self.span_in_one_part(), self.next_sequence());
        let from = self.in_next_part(span);
        let written = self.rng.random_bool(0.5);
        if !written {
            self.write_plain(source, from, sequence)?;
        }
        let private = self.private(source)?;
        if written {
            self.store_pages(&private, 0, from, sequence)?;
        }
        let buf = region_buf(&private, from);
        self.write_from(Call::DirectWrite, (target, span), buf, sequence)?;
        self.check_on_disk(target, span)?;
        self.check_mapped(source, from)
    }

    /// Reads by direct I/O into a private mapping. Checks that the data arrives and the mapped file is unchanged.
    fn read_into_private(&mut self) -> Result<(), Abort> {
        let target = self.picker.target(&mut self.rng);
        let mapped_file = self.same_or_other(target);
        let (span, sequence) = (self.span_in_one_part(), self.next_sequence());
        let to = self.in_next_part(span);
        self.write_plain(target, span, sequence)?;
        let private = self.private(mapped_file)?;
        let buf = region_buf(&private, to);
        self.timed_io(Call::DirectRead, target, span, &[buf], 1)?;
        self.check_private(&private, to, target, span)?;
        self.check_mapped(mapped_file, to)
    }

    fn write_from_mixed_list(&mut self) -> Result<(), Abort> {
        let target = self.picker.target(&mut self.rng);
        let (span, sequence) = (self.span_in_one_part(), self.next_sequence());
        let (pieces, private) = self.mixed_list(target, span)?;
        for piece in &pieces {
            match piece.kind {
                BufferKind::Mapped(file) if file == target => {
                    self.store(file, piece.span, sequence)?
                }
                BufferKind::Mapped(_) => self.store_pages(&private, 0, piece.span, sequence)?,
                BufferKind::Plain => self.fill_plain(piece.span, sequence),
            }
        }
        self.expected.begin(target, span, sequence);
        self.list_operation(Call::DirectWrite, (target, span), &pieces, Some(&private))?;
        self.expected.commit(target, span);
        self.check_on_disk(target, span)
    }

    fn read_into_mixed_list(&mut self) -> Result<(), Abort> {
        let target = self.picker.target(&mut self.rng);
        let (span, sequence) = (self.span_in_one_part(), self.next_sequence());
        let (pieces, private) = self.mixed_list(target, span)?;
        self.write_plain(target, span, sequence)?;
        self.plain.fill(0);
        self.list_operation(Call::DirectRead, (target, span), &pieces, Some(&private))?;
        for piece in &pieces {
            match piece.kind {
                BufferKind::Mapped(file) if file == target => {
                    self.check_mapped(file, piece.span)?
                }
                BufferKind::Mapped(_) => {
                    self.check_private(&private, piece.span, target, piece.span)?
                }
                BufferKind::Plain => self.check_plain(target, piece.span),
            }
        }
        Ok(())
    }

    /// Builds a buffer list from the target's shared mapping of the same range, plain memory, and a private mapping of
    /// another file. Also returns the private mapping.
    fn mixed_list(&mut self, target: usize, span: Span) -> Result<(Vec<Piece>, Mapping), Abort> {
        let other = self.picker.neighbour(target, &mut self.rng);
        let mut kinds = vec![
            BufferKind::Mapped(target),
            BufferKind::Plain,
            BufferKind::Mapped(other),
        ];
        kinds.truncate(span.pages);
        Ok((split_span(span, kinds, &mut self.rng), self.private(other)?))
    }

    /// Does a buffered write from a mapping of the same range, the next part, or another file.
    fn buffered_write(&mut self) -> Result<(), Abort> {
        let target = self.picker.target(&mut self.rng);
        let source = self.same_or_other(target);
        let (span, sequence) = (self.span_in_one_part(), self.next_sequence());
        let same_range = self.rng.random_bool(0.5);
        let from = self.same_or_in_next_part(span, same_range);
        self.store(source, from, sequence)?;
        let buf = self.mapped_buf(source, from);
        self.write_from(Call::Write, (target, span), buf, sequence)?;
        self.check_mapped(target, span)?;
        if self.rng.random_bool(0.5) {
            self.check_on_disk(target, span)
        } else {
            Ok(())
        }
    }

    /// Does a buffered read into a mapping of the same range, the next part, or another file.
    fn buffered_read(&mut self) -> Result<(), Abort> {
        let target = self.picker.target(&mut self.rng);
        let sink = self.same_or_other(target);
        let (span, same_range) = (self.span_in_one_part(), self.rng.random_bool(0.5));
        let to = self.same_or_in_next_part(span, same_range);
        self.read_into(Call::Read, (target, span), (sink, to))
    }

    /// Creates a private mapping of this task's region in `file`.
    fn private(&mut self, file: usize) -> Result<Mapping, Abort> {
        let layout = self.plan.layout;
        let offset = layout.offset(self.me, 0) as u64;
        let bytes = layout.region_pages() * PAGE_BYTES;
        let (share, protection) = (Share::Private, Protection::ReadWrite);
        let inode = self.files.inode(file);
        let made = self.node.map(inode, offset, bytes, share, protection);
        made.map_err(|error| self.record_failure(format!("cannot map file {file}: {error}")))
    }

    /// Checks that the pages `at` of a private mapping match `span` of `file`.
    fn check_private(
        &mut self,
        private: &Mapping,
        at: Span,
        file: usize,
        span: Span,
    ) -> Result<(), Abort> {
        for (there, page) in at.range().zip(span.range()) {
            let words = load_page(private, there * PAGE_BYTES)?;
            self.check(file, page, &words);
        }
        Ok(())
    }

    fn same_or_other(&mut self, target: usize) -> usize {
        if self.rng.random_bool(0.5) {
            target
        } else {
            self.picker.neighbour(target, &mut self.rng)
        }
    }

    /// Picks some pages within one part of the region.
    fn span_in_one_part(&mut self) -> Span {
        let part_pages = self.plan.layout.io_pages;
        let pages = self.rng.random_range(1..=part_pages);
        let page = self.rng.random_range(0..=part_pages - pages);
        Span {
            page: page + part_pages * self.rng.random_range(0..self.plan.layout.part_ios),
            pages,
        }
    }

    const fn same_or_in_next_part(&self, span: Span, same: bool) -> Span {
        if same { span } else { self.in_next_part(span) }
    }

    /// Returns the same pages of the next part.
    const fn in_next_part(&self, span: Span) -> Span {
        let part_pages = self.plan.layout.io_pages;
        Span {
            page: (span.page + part_pages) % self.plan.layout.region_pages(),
            pages: span.pages,
        }
    }
}
