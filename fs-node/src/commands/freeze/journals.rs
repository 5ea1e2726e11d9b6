//! Checks in the journals that a volume is frozen, and that it has stayed frozen.
//!
//! Holding the freeze's locks does not prove that the volume is frozen. A dead node, or a node of an earlier version,
//! holds none of these locks, and a node thaws by itself when the time limit expires. `fs-node freeze` therefore also
//! looks at the disk.
//!
//! A node that freezes writes a clean header to its journal, and any later commit adds a new header. The command
//! records the newest header of each journal (a [`Mark`]) twice:
//!
//! 1. After the nodes have frozen. The volume is frozen if all these headers are clean.
//! 2. Just before it thaws the volume. If the headers are unchanged, no node has committed anything in between.

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use fs_node::gfs2::disk::{LogFlags, LogHeader};
use fs_node::gfs2::journal::{self, Journal};
use fs_node::gfs2::{Blocks, Error};
use glockwork_volume::{Access, Device};
use tokio::task::spawn_blocking;

/// The newest header of a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    sequence: u64,
    position: u32,
    pub(super) session: u64,
    pub(super) is_clean: bool,
}

/// The marks of all journals of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Marks {
    path: PathBuf,
    pub(super) all: Vec<Mark>,
}

impl Marks {
    /// Reads all journals from end to end.
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let (path, all) = (path.into(), Vec::new());
        Self { path, all }.follow()
    }

    /// Returns the current marks. Reads only the headers written since `self`, which keeps the freeze short. The reads
    /// run on another thread, because the async runtime's only thread has to renew this command's lease meanwhile.
    pub(super) async fn again(&self) -> anyhow::Result<Self> {
        let known = self.clone();
        spawn_blocking(move || known.follow()).await?
    }

    /// Finds each journal's newest header, starting at its mark in `self`. Without a mark, searches the whole journal.
    fn follow(&self) -> anyhow::Result<Self> {
        let device = Device::find(&self.path, Access::Read)?;
        let journals = device.system()?.journals;
        let marks = journals.into_iter().enumerate().map(|(number, files)| {
            let journal = Journal::find(&device, files)?;
            let from = match self.all.get(number) {
                Some(known) => known.position,
                None => journal::look(&device, &journal)?.position,
            };
            newest(&device, &journal, from)
        });
        let all = marks
            .collect::<Result<Option<_>, Error>>()
            .map_err(|error| error.to_string());
        let all = all.and_then(|all| all.ok_or_else(|| "it has no header".to_owned()));
        let path = self.path.clone();
        let all =
            all.map_err(|why| anyhow!("{}: a journal cannot be read: {why}", path.display()))?;
        Ok(Self { path, all })
    }
}

/// Follows a journal's headers from a position on, for as long as their sequence numbers grow.
fn newest(blocks: &dyn Blocks, journal: &Journal, from: u32) -> Result<Option<Mark>, Error> {
    let mut newest: Option<Mark> = None;
    for nth in 0..journal.length() {
        let position = (from + nth) % journal.length();
        let header = LogHeader::decode(&journal.read(blocks, position)?);
        let Some(header) = header.filter(|header| header.position == position) else {
            continue;
        };
        if newest.is_some_and(|newest| newest.sequence > header.sequence) {
            break;
        }
        newest = Some(Mark {
            sequence: header.sequence,
            position,
            session: header.session,
            is_clean: header.flags.contains(LogFlags::UNMOUNT),
        });
    }
    Ok(newest)
}
