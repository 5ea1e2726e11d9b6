//! Helpers for listing, reading and naming files, shared by the stress workloads for directories. A *writer* is one
//! task (thread) of one node.

use fs_node_filesystem::gfs2::Error;
use fs_node_filesystem::{IoError, Outcome, Task, UserBuf};

use crate::workload::files;
use crate::workload::stamp::Writer;

/// The maximum number of names in one batch of a listing.
const BATCH: usize = 1024;

/// A name and its inode number.
pub(super) type Name = (String, u64);

/// Finds or creates a subdirectory of the workload's directory.
pub(super) fn directory(task: &Task, name: &str) -> Result<u64, IoError> {
    files::directory(task).and_then(|parent| files::directory_in(task, parent, name))
}

/// Converts `NotFound` to `None`.
pub(super) fn if_found<T>(result: Result<T, IoError>) -> Result<Option<T>, IoError> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(IoError::Filesystem(Error::NotFound)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Lists a directory, without `.` and `..`.
pub(super) fn list(task: &Task, directory: u64) -> Result<Vec<Name>, IoError> {
    let (mut names, mut next) = (Vec::new(), Some(0));
    while let Some(cookie) = next {
        let batch = task.list(directory, cookie, BATCH)?;
        let listed = batch.names.into_iter().map(|listed| {
            let name = String::from_utf8_lossy(&listed.name).into_owned();
            (name, listed.found.inum.address)
        });
        names.extend(listed.filter(|(name, _)| name != "." && name != ".."));
        next = batch.next;
    }
    Ok(names)
}

/// Reads a whole file.
pub(super) fn read(task: &Task, inode: u64) -> Result<Vec<u8>, IoError> {
    let size = task.attributes(inode)?.size;
    let mut data = vec![0; size as usize];
    let mut done = 0;
    while done < data.len() {
        let buf = UserBuf::of(&mut data[done..]);
        match task.read(inode, done as u64, &[buf])?.bytes {
            0 => break,
            bytes => done += bytes,
        }
    }
    data.truncate(done);
    Ok(data)
}

/// Fails if a write of `bytes` was short. That is legal, but readers would report the partial record as corruption.
pub(super) fn require_full_write(written: Outcome, bytes: usize) -> Result<(), IoError> {
    let short = IoError::Filesystem(Error::NoSpace);
    (written.bytes == bytes).then_some(()).ok_or(short)
}

/// Formats a writer for use in a file name.
pub(super) fn name_of(writer: Writer) -> String {
    format!("{}.{}", writer.node, writer.task)
}

/// Returns the name of a writer's file with this number.
pub(super) fn numbered(writer: Writer, number: u64) -> String {
    format!("{}-{number}", name_of(writer))
}

/// Parses a name from [`numbered`]. Returns `None` for any other name.
pub(super) fn parse(name: &str) -> Option<(Writer, u64)> {
    let (writer, number) = name.split_once('-')?;
    let (node, task) = writer.split_once('.')?;
    let writer = Writer {
        node: node.parse().ok()?,
        task: task.parse().ok()?,
    };
    let number = number.parse().ok()?;
    (numbered(writer, number) == name).then_some((writer, number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_names_parse_back_to_writer_and_number() {
        let writer = Writer { node: 3, task: 17 };
        assert_eq!(parse(&numbered(writer, 905)), Some((writer, 905)));
        for other in ["3.17", "3.17-", "3.17-05", "3.17-5x", "-5", "3-5", ""] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
