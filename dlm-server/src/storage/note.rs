//! Small text files beside a server's log, which are not part of the replicated state.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::StorageError;

/// The ids that the storage's cluster had before `force-single`, one per line. `dlm cluster serve` reads this file too.
pub(crate) const FORMER_CLUSTERS: &str = "former-clusters";
/// The numbers of the other servers that have a fence.
pub(crate) const FENCING_SERVERS: &str = "fencing-servers";
/// Why no server may start with this storage any more.
pub(crate) const RETIRED: &str = "retired";
/// The certificate names of the nodes whose session name differs from their certificate name, one per line.
pub(crate) const OWNERS: &str = "owners";

/// Returns an empty text if there is no such file.
pub(crate) fn read(dir: &Path, name: &str) -> Result<String, StorageError> {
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
pub(crate) fn write(dir: &Path, name: &str, text: &str) -> Result<(), StorageError> {
    let new = dir.join(format!("{name}.new"));
    let write = || {
        let mut file = File::create(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, dir.join(name))?;
        File::open(dir)?.sync_all()
    };
    write().map_err(|error| StorageError::of_disk(dir, &format!("cannot write {name}"), error))
}
