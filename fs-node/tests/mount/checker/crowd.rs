//! A workload of the coherence checker for two mounts: hundreds of threads read a file that another program shortens,
//! and must see a current size. Meanwhile other programs run an executable on the volume.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::thread;

use glockwork_testing::needs::installed;

use super::program::{Checked, Program, require};
use super::series::number;
use crate::caller::Caller;

const NAME: &str = "status";
const BYTES: usize = 20_000;
const STEP_BYTES: usize = 7;

// Indexes into the `board`, the counters that all programs share: the truncations begun, and the truncations done.
const BEGUN: usize = 0;
const DONE: usize = 1;

pub(super) fn prepare(dir: &Path) -> io::Result<()> {
    fs::write(dir.join(NAME), [b'x'; BYTES])?;
    // busybox chooses its applet by the name under which it is started.
    fs::copy(
        installed("true").map_err(io::Error::other)?,
        dir.join("program"),
    )?;
    symlink("program", dir.join("true"))
}

/// Programs 0 and 2 read with many threads on one mount, and 1 shortens the file on the other. The rest call `execve`.
pub(super) fn play(program: &Program) -> Checked {
    let (path, board) = (program.dir.join(NAME), &program.board);
    let mut kept = None;
    let open = || {
        File::options()
            .write(program.number == 1)
            .read(true)
            .open(&path)
    };
    program.call("open", || open().map(|file| kept = Some(file)))?;
    let kept = kept.expect("the open succeeded");
    program.repeat(BYTES / STEP_BYTES, || match program.number {
        0 | 2 => measure_at_once(program, &path),
        1 => {
            let size = BYTES - STEP_BYTES * board.add(BEGUN, 1);
            program.call(format_args!("ftruncate to {size}"), || {
                kept.set_len(size as u64)
            })?;
            board.add(DONE, 1);
            Ok(())
        }
        _ => start(program),
    })
}

/// Lets many threads open and measure the file at once.
fn measure_at_once(program: &Program, path: &Path) -> Checked {
    let (board, callers) = (&program.board, Caller::available());
    let threads = number("GLOCKWORK_THREADS").unwrap_or(300) as usize;
    let largest = BYTES - STEP_BYTES * board.get(DONE);
    let measure = |caller: Caller| {
        let file = File::open(path)?;
        let read = caller.read_at(&file, &mut [0; 2 * BYTES], 0)?;
        Ok([file.metadata()?.len(), caller.seek_end(&file)?, read as u64])
    };
    let sizes = program.call(format_args!("{threads} threads measure"), || {
        let all: io::Result<Vec<[u64; 3]>> = thread::scope(|scope| {
            let start = |&caller| scope.spawn(move || measure(caller));
            let running = Vec::from_iter(callers.iter().cycle().take(threads).map(start));
            running
                .into_iter()
                .map(|it| it.join().expect("no panic"))
                .collect()
        });
        let sizes = all?.concat();
        Ok([sizes.iter().min(), sizes.iter().max()].map(|it| *it.expect("a size") as usize))
    })?;
    let allowed = BYTES - STEP_BYTES * board.get(BEGUN)..=largest;
    let fits = sizes.iter().all(|size| allowed.contains(size));
    require(fits, || {
        format!("the sizes are {sizes:?}, not in {allowed:?}")
    })
}

/// Starts a program from a directory that has just changed. `execve` has to close a file of the volume.
fn start(program: &Program) -> Checked {
    let stamp = program.dir.join(format!("stamp{}", program.number));
    let run = || {
        let _open = File::create(&stamp)?;
        let status = Command::new(program.dir.join("true")).status()?;
        fs::remove_file(&stamp).map(|()| status)
    };
    let status = program.call("execve", run)?;
    require(status.success(), || {
        format!("the program has ended with {status}")
    })
}
