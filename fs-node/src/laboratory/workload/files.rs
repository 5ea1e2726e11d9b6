//! The files of a workload, on the volume and mapped.
//!
//! They lie in a directory of their own and stay there. Every node finds or makes them: whoever comes first does.

use fs_node::gfs2::Error;
use fs_node::{IoError, Mapping, Node, NodeError, Protection, Share, Task};

use super::layout::{Layout, PAGE_BYTES};

/// Where they are.
pub(crate) const DIRECTORY: &str = "workload";
/// Beside them: the page in which holders of a lock write down their tokens.
const WITNESS: &str = "witness";

/// What a file is called there.
pub(crate) fn name_of(file: usize) -> String {
    format!("file{file}")
}

/// The files, and the node's shared mappings, one of each as a whole.
#[derive(Debug, Default)]
pub(crate) struct Files {
    inodes: Vec<u64>,
    mappings: Vec<Mapping>,
}

impl Files {
    /// Finds or makes every file of the layout.
    pub(crate) fn open(node: &Node, layout: &Layout) -> Result<Self, NodeError> {
        let task = node.task("files");
        let directory = directory(&task)?;
        let bytes = layout.inode_bytes();
        let open = |file| file_of(&task, directory, &name_of(file), bytes);
        Ok(Self {
            inodes: (0..layout.files).map(open).collect::<Result<_, _>>()?,
            mappings: Vec::new(),
        })
    }

    /// As [`Self::open`], and maps them.
    pub(crate) fn map(node: &Node, layout: &Layout) -> Result<Self, NodeError> {
        let files = Self::open(node, layout)?;
        let bytes = layout.inode_bytes() as usize;
        let map = |&inode| node.map(inode, 0, bytes, Share::Shared, Protection::ReadWrite);
        let mappings = files.inodes.iter().map(map).collect::<Result<_, _>>()?;
        Ok(Self { mappings, ..files })
    }

    pub(super) fn inode(&self, file: usize) -> u64 {
        self.inodes[file]
    }

    pub(super) fn mapping(&self, file: usize) -> &Mapping {
        &self.mappings[file]
    }
}

/// The file in which nodes take turns: one page.
pub(super) fn witness(node: &Node) -> Result<u64, NodeError> {
    let task = node.task("files");
    let directory = directory(&task)?;
    Ok(file_of(&task, directory, WITNESS, PAGE_BYTES as u64)?)
}

/// The directory of all of them.
pub(super) fn directory(task: &Task) -> Result<u64, IoError> {
    directory_in(task, task.root(), DIRECTORY)
}

/// Finds or makes a directory.
pub(super) fn directory_in(task: &Task, parent: u64, name: &str) -> Result<u64, IoError> {
    let there = task.look_up(parent, name);
    if !matches!(there, Err(IoError::Filesystem(Error::NotFound))) {
        return there;
    }
    let made = task.make_directory(parent, name);
    made.or_else(|error| found(task, parent, name, error))
}

/// A file with at least so many bytes, all of which have their places: no write of a workload has to ask for some.
fn file_of(task: &Task, directory: u64, name: &str, bytes: u64) -> Result<u64, IoError> {
    let made = task.create_file(directory, name);
    let inode = made.or_else(|error| found(task, directory, name, error))?;
    task.allocate(inode, 0..bytes, false)?;
    Ok(inode)
}

/// What was there already.
fn found(task: &Task, directory: u64, name: &str, error: IoError) -> Result<u64, IoError> {
    match error {
        IoError::Filesystem(Error::Exists) => task.look_up(directory, name),
        error => Err(error),
    }
}
