//! Prepares the gfs2 volume for `fs-node demo` and `fs-node bench`: creates a temporary one, or checks the one that the
//! user gave. It never overwrites a user's data.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use dlm_locks::Servers;
use dlm_locks::internal::HoldRule;
use fs_node_filesystem::gfs2::disk::{Geometry, Time};
use fs_node_filesystem::gfs2::format::{Options, lay_out};
use fs_node_filesystem::node::{Cancel, Fence};
use fs_node_filesystem::{Node, NodeConfig, NodeError};
use glockwork_volume::{Access, Device, VolumeError};
use tempfile::TempDir;

/// The size of each node's journal: the minimum allowed.
const JOURNAL_BYTES: u64 = 8 << 20;

/// A volume that cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PrepareError {
    #[error(
        "cannot make a temporary directory: {0}; set TMPDIR to a directory that can be written"
    )]
    TempDir(io::Error),
    #[error(
        "{0} has {1} journals, and {2} nodes need one each; add more with fs-node add-journals"
    )]
    Journals(PathBuf, usize, usize),
    #[error("cannot write {0}: {1}")]
    Write(PathBuf, #[source] io::Error),
    /// The file is unreadable or not a volume.
    #[error(transparent)]
    Volume(#[from] VolumeError),
}

/// A volume for the nodes. A temporary one is deleted on drop.
#[derive(Debug)]
pub(crate) struct Volume {
    path: PathBuf,
    _directory: Option<TempDir>,
}

impl Volume {
    /// Checks the volume at `path`, on which the demo touches only the workload's own files. Without a path, creates a
    /// temporary volume for `nodes` nodes and `bytes` of file data.
    pub(crate) fn prepare(
        path: Option<&Path>,
        nodes: usize,
        bytes: u64,
    ) -> Result<Self, PrepareError> {
        if let Some(path) = path {
            let journal_count = Device::open(path, Access::Read)?.system()?.journals.len();
            if journal_count < nodes {
                return Err(PrepareError::Journals(path.into(), journal_count, nodes));
            }
            return Ok(Self {
                path: path.into(),
                _directory: None,
            });
        }
        let directory = TempDir::with_prefix("glockwork-").map_err(PrepareError::TempDir)?;
        let path = directory.path().join("volume");
        // The journals may take at most half of a volume, and files need space for metadata as well as data.
        let journals = nodes as u64 * JOURNAL_BYTES;
        make(&path, nodes, 2 * journals + bytes + bytes / 8 + (32 << 20))?;
        Ok(Self {
            path,
            _directory: Some(directory),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

/// Returns the settings of a node of the demo or the benchmark.
pub(crate) fn node_config(name: &str, volume: &Path, endpoint: &str) -> NodeConfig {
    NodeConfig {
        hold: HoldRule::Turns.time(None),
        ..NodeConfig::new(
            name,
            volume,
            Servers::parse(endpoint).expect("the address of a server"),
        )
    }
}

/// Starts a node in this process. It needs no fence, because the whole run ends when one of its nodes dies.
pub(crate) fn start_node(config: NodeConfig) -> Result<Node, NodeError> {
    Node::try_start(config, Fence::Lease, None, None, &Cancel::default())
        .map_err(|failed| failed.error)
}

/// Creates a volume, and writes the whole backing file, so that later I/O never takes the host inode's lock. A node
/// that held that lock while it waited for a page would stall another node's write.
fn make(path: &Path, nodes: usize, bytes: u64) -> Result<(), PrepareError> {
    let failed = |source| PrepareError::Write(path.into(), source);
    let geometry = Geometry::new(4096).expect("a block size");
    let options = Options {
        lock_protocol: "lock_dlm".into(),
        lock_table: "demo:demo".into(),
        journals: nodes as u32,
        journal_mib: Some((JOURNAL_BYTES >> 20) as u32),
        ..Options::new(geometry, bytes >> geometry.block_shift(), Time::default())
    };
    let layout = lay_out(&options).expect("a volume that is large enough for its journals");
    let mut private = File::options();
    private.write(true).create_new(true).mode(0o600);
    let mut file = private.open(path).map_err(failed)?;
    let zeros = vec![0; 1 << 20];
    for _ in 0..bytes.div_ceil(1 << 20) {
        file.write_all(&zeros).map_err(failed)?;
    }
    for (number, block) in layout.blocks() {
        let at = number << geometry.block_shift();
        file.write_all_at(&block, at).map_err(failed)?;
    }
    Ok(())
}
