//! Parses recordings of what `read` and `write` returned on Linux's gfs2, for buffers in every kind of memory. A test
//! repeats each case on our filesystem node, and compares the results.

use std::fs;
use std::path::Path;

use fs_core::direct_io::Direction;

/// The recordings: one from a full virtual machine, and one from user-mode Linux.
const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data/kernel-gfs2");
const RECORDINGS: [&str; 2] = ["gfs2_matrix_qemu.txt", "gfs2_matrix_uml.txt"];

/// The memory behind an I/O's buffer. File A is the one that is read or written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Memory {
    /// Anonymous memory.
    Plain,
    /// A shared mapping of another file, B.
    Other,
    /// A shared mapping of A, of bytes that the I/O does not touch.
    SameFile,
    /// A shared mapping of A, of the very bytes that are read or written.
    SameBytes,
    /// A shared mapping of B, which ends in the page after the buffer's middle.
    PastEnd,
    /// A shared mapping of B, which is one hole.
    Hole,
    /// A private mapping of A, of the very bytes that are read or written.
    Private,
    /// A read-only shared mapping of B.
    ReadOnly,
}

impl Memory {
    /// All, in the recording's order.
    pub(crate) const ALL: [Self; 8] = [
        Self::Plain,
        Self::Other,
        Self::SameFile,
        Self::SameBytes,
        Self::PastEnd,
        Self::Hole,
        Self::Private,
        Self::ReadOnly,
    ];

    /// Returns the name used in the recording.
    const fn name(self) -> &'static str {
        match self {
            Self::Plain => "anon",
            Self::Other => "mmapB",
            Self::SameFile => "mmapA_other",
            Self::SameBytes => "mmapA_same",
            Self::PastEnd => "mmapB_beyond_eof",
            Self::Hole => "mmapB_hole",
            Self::Private => "mmapA_priv",
            Self::ReadOnly => "mmapB_rdonly",
        }
    }
}

/// One I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Case {
    /// Whether the I/O bypasses the page cache (`O_DIRECT`).
    pub(crate) is_direct: bool,
    pub(crate) direction: Direction,
    pub(crate) memory: Memory,
    /// Whether the program used the buffer before.
    pub(crate) is_touched: bool,
    /// Bytes asked for.
    pub(crate) len: usize,
}

/// How an I/O ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// It returned this byte count.
    Bytes(usize),
    /// It returned -1 and this error.
    Error(String),
    /// It hung. The recording gave up after three seconds.
    Never,
}

/// A case with the kernel's result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Recorded {
    pub(crate) case: Case,
    pub(crate) answer: Answer,
}

/// Reads all cases, and asserts that both recordings agree except for timings.
pub(crate) fn recorded() -> Vec<Recorded> {
    let [one, other] = RECORDINGS.map(|name| {
        let text = fs::read_to_string(Path::new(DIRECTORY).join(name));
        let text = text.expect("a recording");
        text.lines().map(line).collect::<Vec<_>>()
    });
    assert_eq!(one, other, "the recordings agree");
    one
}

/// Parses a line such as `direct   read  mmapB            pf=0 len=   65536 ret=   65536 0        ok       3952us`.
fn line(line: &str) -> Recorded {
    let line = line.replace('=', " ");
    let words: Vec<&str> = line.split_whitespace().collect();
    let [
        path,
        io,
        memory,
        "pf",
        touched,
        "len",
        len,
        "ret",
        bytes,
        error,
        ..,
        data,
        _time,
    ] = words[..]
    else {
        panic!("malformed line in a recording: {line}")
    };
    let memory = Memory::ALL.into_iter().find(|one| one.name() == memory);
    let answer = match (bytes.parse::<usize>(), error) {
        (Ok(bytes), "0") => Answer::Bytes(bytes),
        (Err(_), "HANG3s") => Answer::Never,
        _ => Answer::Error(error.to_owned()),
    };
    assert!(["ok", "-"].contains(&data), "the kernel's data were right");
    Recorded {
        case: Case {
            is_direct: path == "direct",
            direction: match io {
                "read" => Direction::Read,
                _ => Direction::Write,
            },
            memory: memory.expect("memory of a known kind"),
            is_touched: touched == "1",
            len: len.parse().expect("a length"),
        },
        answer,
    }
}
