//! A workload of the coherence checker for two mounts, in one shared page and without any lock. Each of four programs
//! increments its own 8-byte word, all four increment a common word, and every read must show current counts. Two more
//! programs keep starting write-back, and the file's end may move through the page.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;

use super::program::{Board, Checked, Program, require};
use super::ways::{Flush, Get, Opened, Put};
use crate::page::PAGE_BYTES;

const NAME: &str = "words";
const WRITERS: usize = 4;
const COMMON: usize = WRITERS;
const WORDS: usize = WRITERS + 1;

// Indexes into the `Board`, the counters that all programs share: for each word, the increments begun and done.
const BEGUN: usize = 0;
const DONE: usize = WORDS;

pub(super) fn prepare(dir: &Path) -> io::Result<()> {
    fs::write(dir.join(NAME), [0; 8 * WORDS])
}

/// Runs one of the six programs. With `only_stores`, it accesses the words only through a mapping. Otherwise it also
/// uses system calls.
pub(super) fn play(program: &Program, only_stores: bool) -> Checked {
    let (puts, gets) = match only_stores {
        true => (vec![Put::Store], vec![Get::Load]),
        false => (
            vec![
                Put::Store,
                program.pick_shared(&[Put::Pwrite, Put::Pwrite, Put::Splice]),
            ],
            program.shared_subset(&Get::CACHED),
        ),
    };
    let resizes = !only_stores && program.pick_shared(&[true, false]);
    let flushes =
        program.shared_subset(&[Flush::Msync, Flush::SyncFileRange, Flush::SyncFileRange]);
    let opened = Opened::new(program, NAME, true)?;
    let (board, mine) = (&program.board, program.number);
    program.repeat(usize::MAX, || {
        if mine >= WRITERS && resizes && program.one_in(3) {
            let size = program.within(8 * WORDS..2 * PAGE_BYTES) as u64;
            let resize = || opened.file.set_len(size);
            return program.call(format_args!("ftruncate to {size}"), resize);
        } else if mine >= WRITERS {
            return opened.flush(program, program.pick(&flushes));
        }
        for _ in 0..program.within(1..10) {
            let count = board.add(BEGUN + mine, 1) as u64;
            opened.put(program, program.pick(&puts), 8 * mine, &count.to_le_bytes())?;
            board.add(DONE + mine, 1);
            count_in_common(program, &opened)?;
            let way = program.pick(&gets);
            check(board, || opened.get(program, way, 0..8 * WORDS))?;
        }
        Ok(())
    })
}

/// Checks the final counts as the mount at `dir` shows them, after the programs have ended.
pub(super) fn verify(board: &Board, dir: &Path) -> Checked {
    check(board, || fs::read(dir.join(NAME)))
}

fn count_in_common(program: &Program, opened: &Opened) -> Checked {
    let (board, mapping) = (&program.board, &opened.mapping);
    let least = board.get(DONE + COMMON);
    board.add(BEGUN + COMMON, 1);
    let add = || mapping.guard(|| mapping.word(8 * COMMON).fetch_add(1, SeqCst));
    let found = program.call("add 1 to the common word", add)? as usize;
    board.add(DONE + COMMON, 1);
    let counts = least..board.get(BEGUN + COMMON);
    require(counts.contains(&found), || {
        format!("the common word held {found}, not {counts:?}")
    })
}

/// Checks that `read` returns for each word a count that the word had during the call. A read need not copy a word
/// atomically, so each byte may also come from another of those counts.
fn check(board: &Board, read: impl FnOnce() -> io::Result<Vec<u8>>) -> Checked {
    let least: [usize; WORDS] = std::array::from_fn(|word| board.get(DONE + word));
    let bytes = read().map_err(|error| format!("reading the words failed: {error}"))?;
    require(bytes.len() >= 8 * WORDS, || "the file is too short".into())?;
    for (word, bytes) in bytes.chunks(8).take(WORDS).enumerate() {
        let counts = least[word] as u64..=board.get(BEGUN + word) as u64;
        let found = u64::from_le_bytes(bytes.try_into().expect("a word"));
        let was_there = |at: usize| (counts.clone()).any(|one| one.to_le_bytes()[at] == bytes[at]);
        require(counts.contains(&found) || (0..8).all(was_there), || {
            format!("word {word} holds {found:#x}, not {counts:x?}")
        })?;
    }
    Ok(())
}
