//! The `cross` workload, which provokes deadlocks between nodes: direct I/O on one file, the *target*, with a buffer
//! that lies in mappings of other files.
//!
//! Every operation needs the target's glock (cluster lock) and those of all mapped files at once, and the application
//! picks these files. No buffer is a mapping of the target, and no mapping is private. A task writes only its own
//! *region* of each file, marks the data with sequence numbers, and records these in its `ExpectedContents` for later
//! checks. Its `picker` chooses the files, so that the nodes wait for each other in a circle.

use fs_node_filesystem::{Mapping, UserBuf};
use rand::Rng;

use super::layout::{PAGE_BYTES, Span};
use super::picker::{BufferKind, Piece};
use super::stamp::{Writer, page_of};
use super::step::{Abort, Call};
use super::worker::{Worker, load_page, region_buf};

/// The maximum number of pages of another task's region that one check reads.
const CHECK_PAGES_MAX: usize = 4;

impl Worker {
    /// Runs one operation of this workload, or one check of another task's data.
    pub(super) fn cross(&mut self) -> Result<(), Abort> {
        let (checks, list) = (self.rng.random_ratio(1, 8), self.rng.random_ratio(2, 7));
        match (checks, self.next_is_read(), list) {
            (true, ..) => self.check_others(),
            (false, false, false) => self.write_from_mapping(),
            (false, true, false) => self.read_into_mapping(),
            (false, false, true) => self.write_from_list(),
            (false, true, true) => self.read_into_list(),
        }
    }

    pub(super) fn write_from_mapping(&mut self) -> Result<(), Abort> {
        let target = self.picker.target(&mut self.rng);
        let source = self.picker.neighbour(target, &mut self.rng);
        let (span, sequence) = (self.any_span(), self.next_sequence());
        self.make_source(source, span, sequence)?;
        let buf = self.mapped_buf(source, span);
        self.write_from(Call::DirectWrite, (target, span), buf, sequence)?;
        self.check_sometimes(target, span)
    }

    pub(super) fn read_into_mapping(&mut self) -> Result<(), Abort> {
        let target = self.picker.target(&mut self.rng);
        let sink = self.picker.neighbour(target, &mut self.rng);
        let span = self.any_span();
        self.read_into(Call::DirectRead, (target, span), (sink, span))
    }

    fn write_from_list(&mut self) -> Result<(), Abort> {
        let target = self.picker.target(&mut self.rng);
        let (span, sequence) = (self.any_span(), self.next_sequence());
        let pieces = self.picker.list(target, span, &mut self.rng);
        for piece in &pieces {
            if let BufferKind::Mapped(file) = piece.kind {
                self.make_source(file, piece.span, sequence)?;
            }
        }
        for piece in pieces.iter().filter(|one| one.kind == BufferKind::Plain) {
            self.fill_plain(piece.span, sequence);
        }
        self.expected.begin(target, span, sequence);
        self.list_operation(Call::DirectWrite, (target, span), &pieces, None)?;
        self.expected.commit(target, span);
        self.check_sometimes(target, span)
    }

    fn read_into_list(&mut self) -> Result<(), Abort> {
        let target = self.picker.target(&mut self.rng);
        let (span, sequence) = (self.any_span(), self.next_sequence());
        let pieces = self.picker.list(target, span, &mut self.rng);
        self.write_plain(target, span, sequence)?;
        self.plain.fill(0);
        for piece in &pieces {
            if let BufferKind::Mapped(file) = piece.kind {
                self.expected.begin(file, piece.span, sequence);
            }
        }
        self.list_operation(Call::DirectRead, (target, span), &pieces, None)?;
        for piece in &pieces {
            match piece.kind {
                BufferKind::Mapped(file) => {
                    self.expected.commit(file, piece.span);
                    self.check_mapped(file, piece.span)?;
                }
                BufferKind::Plain => self.check_plain(target, piece.span),
            }
        }
        Ok(())
    }

    /// Runs an I/O on a buffer list. If `private` is given, it replaces the mappings of files other than the target.
    pub(super) fn list_operation(
        &mut self,
        call: Call,
        (target, span): (usize, Span),
        pieces: &[Piece],
        private: Option<&Mapping>,
    ) -> Result<(), Abort> {
        let buf = |piece: &Piece| match (piece.kind, private) {
            (BufferKind::Mapped(file), Some(private)) if file != target => {
                region_buf(private, piece.span)
            }
            (BufferKind::Mapped(file), _) => self.mapped_buf(file, piece.span),
            (BufferKind::Plain, _) => self.plain_buf(piece.span),
        };
        let bufs: Vec<UserBuf> = pieces.iter().map(buf).collect();
        let mappings = pieces.iter().filter(|one| one.kind != BufferKind::Plain);
        self.timed_io(call, target, span, &bufs, mappings.count())
    }

    /// Stamps the pages of a mapping with `sequence`, leaving them in a random state: writable (by stores), read-only
    /// (by a direct write and loads), or absent (by a direct write alone).
    fn make_source(&mut self, file: usize, span: Span, sequence: u64) -> Result<(), Abort> {
        match self.rng.random_range(0..4) {
            0..2 => self.store(file, span, sequence),
            2 => self.write_plain(file, span, sequence),
            _ => {
                self.write_plain(file, span, sequence)?;
                self.check_mapped(file, span)
            }
        }
    }

    /// Checks a few pages of another task's region in a random file, by loads or by direct I/O.
    pub(super) fn check_others(&mut self) -> Result<(), Abort> {
        let layout = self.plan.layout;
        let others: Vec<Writer> = layout.writers().filter(|&one| one != self.me).collect();
        if others.is_empty() {
            return Ok(());
        }
        let writer = others[self.rng.random_range(0..others.len())];
        let file = self.rng.random_range(0..layout.files);
        let pages_max = CHECK_PAGES_MAX.min(layout.region_pages());
        let pages = self.rng.random_range(1..=pages_max);
        let span = self.span_of(pages);
        let page = span.page;
        let by_direct_io = self.rng.random_bool(0.5);
        if by_direct_io {
            let buf = UserBuf::of(&mut self.check_buffer[page * PAGE_BYTES..][..span.bytes()]);
            let offset = layout.offset(writer, page) as u64;
            let result = self.io.direct_read(self.files.inode(file), offset, &[buf]);
            self.check_outcome(Call::DirectRead, file, span, result)?;
        }
        for page in span.range() {
            let words = if by_direct_io {
                page_of(&self.check_buffer, page)
            } else {
                load_page(self.mapping(file), layout.offset(writer, page))?
            };
            let place = (file, writer, page);
            self.witness
                .check(&layout, place, &words, &mut self.tally.data_errors);
        }
        Ok(())
    }

    fn check_sometimes(&mut self, file: usize, span: Span) -> Result<(), Abort> {
        if self.rng.random_ratio(1, 4) {
            self.check_on_disk(file, span)
        } else {
            Ok(())
        }
    }

    /// Picks one I/O's worth of pages anywhere in the region.
    pub(super) fn any_span(&mut self) -> Span {
        self.span_of(self.plan.layout.io_pages)
    }

    fn span_of(&mut self, pages: usize) -> Span {
        let last = self.plan.layout.region_pages() - pages;
        let page = self.rng.random_range(0..=last);
        Span { page, pages }
    }
}
