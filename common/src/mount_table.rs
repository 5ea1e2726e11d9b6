//! Parses `/proc/PID/mountinfo`. The `procfs` crate does not fit, because it fails on a line that is not UTF-8, and does
//! not unescape paths.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// One line of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The major and minor device number.
    pub device: (u32, u32),
    pub directory: PathBuf,
    /// The options of this mount, separated by commas.
    pub options: String,
    /// The filesystem's type.
    pub kind: String,
    pub source: OsString,
    /// The options of the filesystem, which its bind mounts share.
    pub filesystem_options: String,
}

impl Mount {
    #[must_use]
    pub fn is_glockwork(&self) -> bool {
        matches!(&*self.kind, "fuse.glockwork" | "fuseblk.glockwork")
    }

    #[must_use]
    pub fn filesystem_has(&self, option: &str) -> bool {
        self.filesystem_options.split(',').any(|one| one == option)
    }
}

/// Reads a process's table, in the order of mounting. `process` is a directory such as `/proc/self`.
///
/// # Errors
/// The table cannot be read, for example because the process has ended.
pub fn read(process: impl AsRef<Path>) -> io::Result<Vec<Mount>> {
    let table = fs::read(process.as_ref().join("mountinfo"))?;
    Ok(table
        .split(|&byte| byte == b'\n')
        .filter_map(parse)
        .collect())
}

fn parse(line: &[u8]) -> Option<Mount> {
    let fields: Vec<&[u8]> = line.split(|&byte| byte == b' ').collect();
    let [
        _,
        _,
        device,
        _,
        directory,
        options,
        ..,
        kind,
        source,
        filesystem_options,
    ] = fields[..]
    else {
        return None;
    };
    let text = |field: &[u8]| String::from_utf8_lossy(field).into_owned();
    let (major, minor) = str::from_utf8(device).ok()?.split_once(':')?;
    Some(Mount {
        device: (major.parse().ok()?, minor.parse().ok()?),
        directory: unescape(directory).into(),
        options: text(options),
        kind: text(kind),
        source: unescape(source),
        filesystem_options: text(filesystem_options),
    })
}

/// Replaces each backslash and its three octal digits with the byte that they stand for.
fn unescape(mut field: &[u8]) -> OsString {
    let mut bytes = Vec::new();
    loop {
        let (byte, rest) = match field {
            [b'\\', a @ b'0'..=b'3', b, c, rest @ ..] => {
                ((a & 7) << 6 | (b & 7) << 3 | c & 7, rest)
            }
            [byte, rest @ ..] => (*byte, rest),
            [] => return OsString::from_vec(bytes),
        };
        bytes.push(byte);
        field = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_spaces_and_its_bytes() {
        let line = b"36 35 0:52 / /mnt/a\\040b\\134\\012\xff rw shared:1 - fuse.glockwork /dev/sdb rw,dirsync";
        let mount = parse(line).unwrap();
        assert_eq!(
            mount.directory.as_os_str().as_encoded_bytes(),
            b"/mnt/a b\\\n\xff"
        );
        assert_eq!(mount.device, (0, 52));
        assert!(
            mount.is_glockwork()
                && mount.filesystem_has("dirsync")
                && !mount.filesystem_has("sync")
        );
    }
}
