//! Creates and maps the files on which the tasks of a stress workload do their I/O.
//!
//! The files have their own directory, and stay there after the run. The first node creates them, and the others find
//! them.

use fs_node_filesystem::gfs2::Error;
use fs_node_filesystem::{IoError, Mapping, Node, NodeError, Protection, Share, Task};

use super::layout::{Layout, PAGE_BYTES};

/// The directory's name, in the root.
pub(crate) const DIRECTORY: &str = "workload";
/// The file in that directory to which each holder of a lock writes its fencing token, to check mutual exclusion.
const EXCLUSION_FILE: &str = "witness";

/// Returns a file's name in the directory.
pub(crate) fn name_of(file: usize) -> String {
    format!("file{file}")
}

/// The files, and the node's shared mapping of each whole file.
#[derive(Debug, Default)]
pub(crate) struct Files {
    inodes: Vec<u64>,
    mappings: Vec<Mapping>,
}

impl Files {
    /// Finds or creates every file of the layout.
    pub(crate) fn open(node: &Node, layout: &Layout) -> Result<Self, NodeError> {
        let task = node.task("files");
        let directory = directory(&task)?;
        let bytes = layout.inode_bytes();
        let open = |file| ensure_file(&task, directory, &name_of(file), bytes);
        Ok(Self {
            inodes: (0..layout.files).map(open).collect::<Result<_, _>>()?,
            mappings: Vec::new(),
        })
    }

    /// Works like [`Self::open`], and also maps the files.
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

/// Finds or creates the one-page file for the mutual exclusion check.
pub(super) fn exclusion_file(node: &Node) -> Result<u64, NodeError> {
    let task = node.task("files");
    let directory = directory(&task)?;
    Ok(ensure_file(
        &task,
        directory,
        EXCLUSION_FILE,
        PAGE_BYTES as u64,
    )?)
}

/// Finds or creates the workload's directory.
pub(super) fn directory(task: &Task) -> Result<u64, IoError> {
    directory_in(task, task.root(), DIRECTORY)
}

/// Finds or makes a directory.
pub(super) fn directory_in(task: &Task, parent: u64, name: &str) -> Result<u64, IoError> {
    let existing = task.look_up(parent, name);
    if !matches!(existing, Err(IoError::Filesystem(Error::NotFound))) {
        return existing;
    }
    let made = task.make_directory(parent, name);
    made.or_else(|error| find_existing(task, parent, name, error))
}

/// Finds or creates a file and allocates its first `bytes`, so that no write of the workload has to allocate blocks.
fn ensure_file(task: &Task, directory: u64, name: &str, bytes: u64) -> Result<u64, IoError> {
    let made = task.create_file(directory, name);
    let inode = made.or_else(|error| find_existing(task, directory, name, error))?;
    task.allocate(inode, 0..bytes, false)?;
    Ok(inode)
}

/// Looks up `name` if its creation failed with `Exists`. Returns any other error.
fn find_existing(task: &Task, directory: u64, name: &str, error: IoError) -> Result<u64, IoError> {
    match error {
        IoError::Filesystem(Error::Exists) => task.look_up(directory, name),
        error => Err(error),
    }
}
