//! Runs util-linux's `blkid` to name existing data on a device. Our own check reads only the first MiB. `blkid` also
//! detects formats that leave the first MiB blank, such as VMFS, and RAID members with their label at the end.

use std::io::{self, ErrorKind};
use std::path::{self, Path};
use std::process::{Command, Output};

/// The absolute paths are needed because an ordinary user's `PATH` lacks the `sbin` directories.
const PROGRAMS: [&str; 3] = ["blkid", "/usr/sbin/blkid", "/sbin/blkid"];

/// The exit codes in blkid(8).
const NOTHING: i32 = 2;
const AMBIVALENT: i32 = 8;

/// Describes the content for a message. Returns `None` if blkid finds nothing, or if blkid is not installed, as in a
/// minimal container.
pub(super) fn content(device: &Path) -> io::Result<Option<String>> {
    let device = path::absolute(device)?;
    for program in PROGRAMS {
        let mut probe = Command::new(program);
        match probe.args(["-p", "-o", "export"]).arg(&device).output() {
            Err(error)
                if [ErrorKind::NotFound, ErrorKind::PermissionDenied].contains(&error.kind()) => {}
            output => return describe(&output?),
        }
    }
    Ok(None)
}

fn describe(output: &Output) -> io::Result<Option<String>> {
    match output.status.code() {
        Some(0) => {
            // A blank partition has tags too, which describe its entry in the partition table.
            let text = String::from_utf8_lossy(&output.stdout);
            let mut tags = text.lines().filter_map(|line| line.split_once('='));
            let kind = tags.find(|(name, _)| ["TYPE", "PTTYPE"].contains(name));
            Ok(kind.map(|(_, kind)| format!("data of the type {kind}")))
        }
        Some(NOTHING) if output.stderr.is_empty() => Ok(None),
        Some(AMBIVALENT) => Ok(Some("data of several types".into())),
        _ => Err(io::Error::other(format!(
            "blkid cannot tell whether it has data ({}: {}); add -O to overwrite it",
            output.status,
            String::from_utf8_lossy(&output.stderr)
                .trim()
                .replace('\n', " ")
        ))),
    }
}
