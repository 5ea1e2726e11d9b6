//! The settings and errors of `dlm agent`, the daemon through which a host's programs (such as lvmlockd) take locks.

use std::io;
use std::path::{Path, PathBuf};

use dlm_locks::{ConnectError, Servers};
use thiserror::Error;
use wildmatch::WildMatch;

#[derive(Clone, Debug)]
pub struct Options {
    pub servers: Servers,
    /// The session's name.
    pub name: String,
    /// Holds the sockets, the state and lvmlockd's files.
    pub directory: PathBuf,
    /// The name that LVM records in its volume groups.
    pub cluster_name: String,
    pub policy: Policy,
    /// A shell command that stops this host from writing to shared storage. It runs if the agent loses its locks.
    pub stop_command: Option<String>,
    pub watchdog: Option<PathBuf>,
}

/// Who may create which lockspaces, and which need no fence.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// A user, or `None` for all, with a pattern of lockspaces that they may create, open and release.
    pub allowed: Vec<(Option<u32>, String)>,
    /// Patterns of libdlm's lockspaces whose locks may be granted to other hosts without a fence if this host dies.
    pub unfenced: Vec<String>,
}

impl Policy {
    pub(crate) fn allows(&self, user: u32, lockspace: &str) -> bool {
        self.allowed.iter().any(|(who, pattern)| {
            who.is_none_or(|who| who == user) && WildMatch::new(pattern).matches(lockspace)
        })
    }

    pub(crate) fn fences(&self, lockspace: &str) -> bool {
        let mut unfenced = self.unfenced.iter();
        !unfenced.any(|pattern| WildMatch::new(pattern).matches(lockspace))
    }
}

#[derive(Debug, Error)]
pub enum AgentError {
    #[error("another agent uses {}; stop it, or name another --directory", directory.display())]
    Running { directory: PathBuf },
    #[error("cannot use {}: {source}; fix that, or name another --directory", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(
        "cannot read the previous agent's state in {}: {why}; start that version again, or stop everything that uses \
         this host's locks and delete the file",
        path.display()
    )]
    State { path: PathBuf, why: String },
    #[error("cannot use the watchdog {}: {source}, or name another --watchdog", path.display())]
    Watchdog { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Connect(ConnectError),
}

/// Returns a function that attributes an error to `path`.
pub(crate) fn at<E: Into<io::Error>>(path: &Path) -> impl Fn(E) -> AgentError {
    |source| AgentError::File {
        path: path.to_owned(),
        source: source.into(),
    }
}
