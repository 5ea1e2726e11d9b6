//! Generates docs/matrix.md, which compares the results of reads and writes on our filesystem node with those recorded
//! on Linux's gfs2, for buffers in every kind of memory.

use std::fmt::Write;

use fs_core::direct_io::Direction;

use super::recording::{Answer, Memory, Recorded};

/// The page's path, from the repository's root.
pub(crate) const PATH: &str = "docs/matrix.md";

const HEAD: &str = "\
# I/O results by buffer type

The buffer of a `read` or `write` may be a mapping of another file, of the same file, of a hole, or past the end of \
a file. This table shows how many bytes a node transfers. gfs2 on Linux 6.1 does the same, unless a cell says otherwise.

The test that generates this page ([command](../CONTRIBUTING.md#build-and-test)) repeats 192 recorded I/Os \
(`tests/data/kernel-gfs2/gfs2_matrix_*.txt`) on a real volume under `nofault`, `try-cycle` and `ordered`. Another \
node writes the files before each I/O and verifies every byte afterwards. The test fails if this page is stale, or \
if the kernel returned a different result.

File A is read or written from its start; B is another file. Each I/O has 4 KiB, 64 KiB and 1 MiB, with a touched and \
an untouched buffer. A cell lists the results by size if they differ.

| the buffer | buffered read | buffered write | direct read | direct write |
|---|---|---|---|---|
";

/// Renders the node's results, and the kernel's recorded ones where they differ.
pub(crate) fn page(answers: &[(Recorded, Answer)]) -> String {
    let mut page = HEAD.to_owned();
    for memory in Memory::ALL {
        let _ = write!(page, "| {} |", words(memory));
        for is_direct in [false, true] {
            for direction in [Direction::Read, Direction::Write] {
                let io = (memory, is_direct, direction);
                let mut these = Vec::from_iter(answers);
                these
                    .retain(|(it, _)| (it.case.memory, it.case.is_direct, it.case.direction) == io);
                these.sort_by_key(|(it, _)| it.case.len);
                let ours = cell(these.iter().map(|(it, ours)| (it.case.len, ours)));
                let theirs = cell(these.iter().map(|(it, _)| (it.case.len, &it.answer)));
                let _ = match ours == theirs {
                    true => write!(page, " {ours} |"),
                    false => write!(page, " {ours}; **gfs2 {theirs}** |"),
                };
            }
        }
        page.push('\n');
    }
    page
}

/// Lists the results for these lengths, without repetitions.
fn cell<'a>(results: impl Iterator<Item = (usize, &'a Answer)>) -> String {
    let mut texts = Vec::from_iter(results.map(|(len, answer)| match answer {
        Answer::Bytes(bytes) if *bytes == len => "all".to_owned(),
        Answer::Bytes(bytes) => bytes.to_string(),
        Answer::Error(name) => format!("`{name}`"),
        Answer::Never => "never returns".to_owned(),
    }));
    texts.dedup();
    texts.join(", ")
}

const fn words(memory: Memory) -> &'static str {
    match memory {
        Memory::Plain => "plain memory",
        Memory::Other => "a mapping of B",
        Memory::SameFile => "a mapping of A, other bytes",
        Memory::SameBytes => "a mapping of A, the same bytes",
        Memory::PastEnd => "a mapping of B, which ends in the page after the middle",
        Memory::Hole => "a mapping of B, which is a hole",
        Memory::Private => "a private mapping of A, the same bytes",
        Memory::ReadOnly => "a read-only mapping of B",
    }
}
