//! Generates the page that compares the kernel's results with the node's.

use std::fmt::Write;

use fs_core::direct_io::Direction;

use super::recording::{Answer, Case, Memory, Recorded};

/// The page's path, from the repository's root.
pub(crate) const PATH: &str = "docs/matrix.md";

const HEAD: &str = "\
# I/O results by buffer type

The buffer of a `read` or `write` may be a mapping of another file, of the same file, of a hole, or past the end of \
a file. These tables compare a node's results with those of gfs2 on Linux 6.1.

The test that generates this page ([command](../CONTRIBUTING.md#build-and-test)) repeats 192 recorded I/Os \
(`tests/data/kernel-gfs2/gfs2_matrix_*.txt`) on a real volume under `nofault`, `try-cycle` and `ordered`. Another \
node writes the files before each I/O and verifies every byte afterwards. The test fails if this page is stale, or \
if the kernel returned a different result.

File A is read or written from its start; B is another file. Each I/O runs with a touched and an untouched buffer, \
with the same result. Numbers are return values, in bytes.
";

/// Renders the kernel's recorded results beside the node's.
pub(crate) fn page(answers: &[(Recorded, Answer)]) -> String {
    let mut page = HEAD.to_owned();
    let mut lens: Vec<usize> = answers.iter().map(|(one, _)| one.case.len).collect();
    lens.sort_unstable();
    lens.dedup();
    for is_direct in [false, true] {
        for direction in [Direction::Read, Direction::Write] {
            let io = match direction {
                Direction::Read => "reads of A into",
                Direction::Write => "writes to A from",
            };
            let path = if is_direct { "Direct" } else { "Buffered" };
            let _ = write!(page, "\n## {path} {io}\n\n| memory |");
            for len in &lens {
                let _ = write!(page, " {len}: gfs2 | ours |");
            }
            let _ = writeln!(page, "\n|---|{}", "---|---|".repeat(lens.len()));
            for memory in Memory::ALL {
                let _ = write!(page, "| {} |", words(memory));
                for &len in &lens {
                    let is_this = |case: &Case| {
                        (case.is_direct, case.direction) == (is_direct, direction)
                            && (case.memory, case.len) == (memory, len)
                    };
                    let these = answers.iter().filter(|(one, _)| is_this(&one.case));
                    let (theirs, ours) = cells(these);
                    let _ = write!(page, " {theirs} | {ours} |");
                }
                page.push('\n');
            }
        }
    }
    page
}

/// Formats the kernel's and the node's result for one I/O. Touched and untouched buffers must give the same.
fn cells<'a>(both: impl Iterator<Item = &'a (Recorded, Answer)>) -> (String, String) {
    let mut cells: Vec<_> = both
        .map(|(theirs, ours)| (cell(&theirs.answer), cell(ours)))
        .collect();
    cells.dedup();
    assert_eq!(cells.len(), 1, "one answer, used before or not: {cells:?}");
    cells.remove(0)
}

fn cell(answer: &Answer) -> String {
    match answer {
        Answer::Bytes(bytes) => bytes.to_string(),
        Answer::Error(name) => format!("`{name}`"),
        Answer::Never => "never returns".to_owned(),
    }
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
