//! A workload of the coherence checker for two mounts, on a volume or under a quota that keeps running out. Four
//! programs take turns to change the pages of one sparse file, while two use up all room and give it back. A call that
//! fails must change nothing, a store must arrive unless it raises `SIGBUS`, and a read must succeed.
//!
//! The turns' lock lies outside the volume, so the kernels' cached sizes are often outdated.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt, chown};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use super::calls::Mapping;
use super::program::{Board, Checked, PROGRAMS, Program, require};
use super::ways::Lock;
use crate::deep::Aligned;
use crate::page::PAGE_BYTES;
use crate::stage::open_or_create;

/// The user whose quota the files count against.
pub(super) const OWNER: u32 = 7;

const NAME: &str = "file";
const WRITERS: usize = 4;
/// The first counters of the `Board` have the byte that fills each page.
const PAGES: usize = 256;
/// The counters with the file's size in pages, and with the number of writes that have found no room.
const SIZE: usize = PAGES;
const REFUSED: usize = PAGES + 1;

pub(super) fn prepare(dir: &Path) -> io::Result<()> {
    let ballast = (WRITERS..PROGRAMS).map(|number| number.to_string());
    ballast.chain([NAME.into()]).try_for_each(|name| {
        fs::write(dir.join(&name), "")?;
        chown(dir.join(name), Some(OWNER), None)
    })
}

pub(super) fn play(program: &Program) -> Checked {
    let open = |name: &str, flags: i32| {
        let mut options = File::options();
        options.write(true).custom_flags(flags);
        program.call("open", || options.open(program.dir.join(name)))
    };
    if program.number >= WRITERS {
        let ballast = open(&program.number.to_string(), libc::O_APPEND)?;
        return program.repeat(usize::MAX, || use_up_room(program, &ballast));
    }
    let files = [open(NAME, libc::O_DIRECT)?, open(NAME, 0)?];
    let mapped = program.call("open", || open_or_create(program.dir.join(NAME)))?;
    let copy = mapped.try_clone().expect("a descriptor");
    let mapping = Mapping::new(copy, PAGES * PAGE_BYTES, true).expect("a mapping");
    let turn = open_or_create(program.board.dir.join("turn")).expect("a file");
    program.repeat(usize::MAX, || {
        program.call("lock", || Lock::Flock.set(&turn, libc::F_WRLCK))?;
        match program.one_in(3) {
            true => store(program, &mapped, &mapping)?,
            false => change(program, &files[usize::from(program.one_in(4))])?,
        }
        if program.one_in(4) {
            verify(&program.board, &program.dir)?;
        }
        program.call("unlock", || Lock::Flock.set(&turn, libc::F_UNLCK))
    })
}

/// Returns whether a call has found room.
fn fits(result: io::Result<()>) -> io::Result<bool> {
    match result {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)) => {
            Ok(false)
        }
        result => result.map(|()| true),
    }
}

/// Keeps the room used up until some writes have failed, and then frees a little.
fn use_up_room(program: &Program, mut ballast: &File) -> Checked {
    let enough = program.board.get(REFUSED) + 4;
    while program.board.get(REFUSED) < enough && !program.board.has_ended() {
        for bytes in [1 << 20, PAGE_BYTES] {
            while program.call("fill", || fits(ballast.write_all(&vec![1; bytes])))? {}
        }
        sleep(Duration::from_millis(5));
    }
    let shrink = || ballast.set_len(ballast.metadata()?.len().saturating_sub(256 << 10));
    program.call("make room", shrink)?;
    sleep(Duration::from_millis(50));
    Ok(())
}

fn change(program: &Program, file: &File) -> Checked {
    let (board, page) = (&program.board, program.within(1..PAGES));
    let offset = (page * PAGE_BYTES) as u64;
    if program.one_in(3) {
        if program.call(format_args!("truncate to page {page}"), || {
            fits(file.set_len(offset))
        })? {
            (page..PAGES).for_each(|page| board.set(page, 0));
            board.set(SIZE, page);
        }
        return Ok(());
    }
    let bytes = Aligned([program.within(1..=u8::MAX); PAGE_BYTES]);
    if program.call(format_args!("write page {page}"), || {
        fits(file.write_all_at(&bytes.0, offset))
    })? {
        board.set(page, bytes.0[0].into());
        board.set(SIZE, board.get(SIZE).max(page + 1));
    } else {
        board.add(REFUSED, 1);
    }
    Ok(())
}

/// Stores into a run of pages, some of which it has read first. Only the kernel decides when they are written back.
fn store(program: &Program, file: &File, mapping: &Mapping) -> Checked {
    // A mapping uses the cached size until something refreshes it.
    program.call("fstat", || file.metadata().map(|it| it.len()))?;
    let (board, first) = (&program.board, program.within(0..PAGES));
    for page in first..board.get(SIZE).min(first + program.within(1..40)) {
        let (offset, mut bytes) = (page * PAGE_BYTES, [0; PAGE_BYTES]);
        if program.one_in(8) {
            let read = || file.read_exact_at(&mut bytes, offset as u64);
            let byte = board.get(page) as u8;
            program.call(format_args!("read page {page}"), read)?;
            require(bytes == [byte; PAGE_BYTES], || {
                format!("page {page} is not full of {byte}")
            })?;
        }
        let byte = program.within(1..=u8::MAX);
        let store = || Ok(mapping.store(offset, &[byte; PAGE_BYTES]).is_ok());
        if !program.call(format_args!("store into page {page}"), store)? {
            let needs_no_block = board.get(page) != 0;
            require(!needs_no_block, || {
                format!("SIGBUS outside a hole, in page {page}")
            })?;
            board.add(REFUSED, 1);
            break;
        }
        board.set(page, byte.into());
    }
    Ok(())
}

pub(super) fn verify(board: &Board, dir: &Path) -> Checked {
    let found = fs::read(dir.join(NAME)).map_err(|error| error.to_string())?;
    let size = board.get(SIZE) * PAGE_BYTES;
    require(found.len() == size, || {
        format!("the file has {} bytes, not {size}", found.len())
    })?;
    found
        .chunks(PAGE_BYTES)
        .enumerate()
        .try_for_each(|(page, bytes)| {
            let byte = board.get(page) as u8;
            require(bytes == [byte; PAGE_BYTES], || {
                format!("page {page} is not full of {byte}")
            })
        })
}

/// Returns how many writes of a round have found no room.
pub(super) fn refused_writes(board: &Path) -> usize {
    Board::open(board).get(REFUSED)
}
