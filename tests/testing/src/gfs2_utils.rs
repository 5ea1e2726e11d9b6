//! Runs `mkfs.gfs2` and `fsck.gfs2`. The caller checks [`has_gfs2_utils`] first, except for [`verdict`].

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output};

use crate::needs::has_gfs2_utils;

/// The lines that `fsck.gfs2` prints for any volume, without those that contain a pass or a number.
const PROGRESS: [&str; 6] = [
    "Initializing fsck",
    "Validating resource group index.",
    "Level 1 resource group check: Checking if all rgrp and rindex values are good.",
    "(level 1 passed)",
    "Reconciling bitmaps.",
    "fsck.gfs2 complete",
];

/// Creates a file of `mib` MiB, and has `mkfs.gfs2` format it. Blanks separate the `options`.
pub fn mkfs(path: &Path, mib: u64, options: &str) {
    let file = File::create(path).expect("a file");
    file.set_len(mib << 20).expect("its size");
    let mut mkfs = Command::new("mkfs.gfs2");
    mkfs.args(["-O", "-q", "-K"])
        .args(options.split_whitespace());
    let made = mkfs.arg(path).output().expect("mkfs.gfs2 runs");
    assert!(made.status.success(), "mkfs.gfs2 {options}: {made:?}");
}

/// Runs `fsck.gfs2` on a volume that is not mounted. The `answer` to its questions is `-n` or `-y`.
pub fn fsck(path: &Path, answer: &str) -> Output {
    let mut fsck = Command::new("fsck.gfs2");
    let output = without_sync(&mut fsck).arg(answer).arg(path).output();
    output.expect("fsck.gfs2 runs")
}

/// Makes the `sync` calls of a command and its children do nothing. `fsck.gfs2` calls `sync`, which would flush the
/// mounts of all other tests, and wait for those whose daemon is stopped.
pub fn without_sync(command: &mut Command) -> &mut Command {
    // SAFETY: `skip_sync` only makes system calls, which are allowed after `fork`.
    unsafe { command.pre_exec(skip_sync) }
}

fn skip_sync() -> io::Result<()> {
    let step = |code: u32, jf: u8, k: u32| libc::sock_filter {
        code: code as u16,
        jt: 0,
        jf,
        k,
    };
    let mut steps = [
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        step(libc::BPF_JMP | libc::BPF_JEQ, 1, libc::SYS_sync as u32),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let filter = libc::sock_fprog {
        len: steps.len() as u16,
        filter: steps.as_mut_ptr(),
    };
    rustix::thread::set_no_new_privs(true)?;
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the filter and its steps outlive the call.
    match unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const filter) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns the exit code and standard error of `fsck.gfs2 -n`. If the program is missing, prints a skip notice and
/// returns `None`.
pub fn verdict(path: &Path) -> Option<(i32, String)> {
    let output = has_gfs2_utils().then(|| fsck(path, "-n"))?;
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    Some((output.status.code().expect("an exit code"), errors))
}

/// Asserts that `fsck.gfs2 -n` succeeds and reports only its progress: some findings leave its status 0.
#[track_caller]
pub fn check(path: &Path) {
    let output = fsck(path, "-n");
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    let lines = said.split(['\r', '\n']);
    let complaints: Vec<&str> = lines.filter(|line| !is_progress(line)).collect();
    assert!(
        output.status.success() && complaints.is_empty(),
        "fsck.gfs2 ended with {}: {complaints:#?}",
        output.status
    );
}

fn is_progress(line: &str) -> bool {
    line.is_empty()
        || PROGRESS.contains(&line)
        || line.starts_with("Starting ")
        || line.contains(" completed in ")
        || line.ends_with(" percent complete.")
}

/// Returns whether a line of `fsck.gfs2` reports progress. Unlike [`check`], it allows other text in that line.
#[must_use]
pub fn mentions_progress(line: &str) -> bool {
    let fixed = PROGRESS.map(|known| known.split_once(':').map_or(known, |(head, _)| head));
    let changing = ["Starting ", " completed in ", " percent complete"];
    let mut parts = fixed.iter().chain(&changing);
    parts.any(|part| line.contains(part.trim_end_matches('.')))
}
