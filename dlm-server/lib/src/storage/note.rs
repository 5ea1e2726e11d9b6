//! Small text files beside a server's log, which are not part of the replicated state.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use atomic_write_file::AtomicWriteFile;
use atomic_write_file::unix::OpenOptionsExt as _;

use super::StorageError;

/// The ids that the storage's cluster had before `force-single`, one per line. `dlm cluster serve` reads this file too.
pub const FORMER_CLUSTERS: &str = "former-clusters";
/// The numbers of the other servers that have a fence.
pub(crate) const FENCING_SERVERS: &str = "fencing-servers";
/// Why no server may start with this storage any more.
pub const RETIRED: &str = "retired";
/// The certificate names of the nodes whose session name differs from their certificate name, one per line.
pub(crate) const OWNERS: &str = "owners";

/// Returns an empty text if there is no such file.
pub fn read(dir: &Path, name: &str) -> Result<String, StorageError> {
    match fs::read(dir.join(name)) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(StorageError::of_disk(
            dir,
            &format!("cannot read {name}"),
            error,
        )),
    }
}

/// Replaces the file durably. A crash leaves the old text or the new one.
pub fn write(dir: &Path, name: &str, text: &str) -> Result<(), StorageError> {
    replace(&dir.join(name), text.as_bytes(), 0o666)
        .map_err(|error| StorageError::of_disk(dir, &format!("cannot write {name}"), error))
}

/// Replaces a file, and syncs the file and its directory. A crash can leave a temporary file, whose name begins with `.NAME.`.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut file = AtomicWriteFile::options()
        .mode(mode)
        .preserve_mode(false)
        // The systemd unit's seccomp filter forbids chown.
        .preserve_owner(false)
        .open(path)?;
    file.write_all(bytes)?;
    file.commit()
}

/// Syncs `dir` and its parent, so that a new directory also survives a crash.
pub fn sync_with_parents(dir: &Path) -> io::Result<()> {
    let dir = fs::canonicalize(dir)?;
    File::open(&dir)?.sync_all()?;
    match dir.parent().map(File::open) {
        // The parent may belong to another user and be unreadable.
        None | Some(Err(_)) => Ok(()),
        Some(Ok(parent)) => parent.sync_all(),
    }
}
