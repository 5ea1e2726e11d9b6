//! Reads and formats the comment line in a CA file that names the only cluster to trust. `dlm cluster` writes this
//! line.
//!
//! A certificate proves that a server runs on one of the cluster's hosts, but not that the server still has the
//! cluster's state. So clients also need to know the cluster's id. The id is stored in the CA file because every
//! program on a host already reads and reloads that file. It is a comment so that earlier versions ignore it.

const START: &str = "# glockwork-cluster ";

/// The cluster of lock servers that a program accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrustedCluster {
    /// The file names no cluster, and a server may create a new one.
    Any,
    /// The cluster exists, but the host has yet to learn its id.
    Existing,
    /// The cluster with this id.
    Only(u128),
}

impl TrustedCluster {
    pub(super) fn in_file(bytes: &[u8]) -> Self {
        let text = String::from_utf8_lossy(bytes);
        let mut lines = text.trim_start_matches('\u{feff}').lines();
        match lines.find_map(|line| line.strip_prefix(START)) {
            Some(id) => u128::from_str_radix(id.trim(), 16).map_or(Self::Existing, Self::Only),
            None => Self::Any,
        }
    }

    /// Returns the text for the file, with its line break.
    #[must_use]
    pub fn line(self) -> String {
        match self {
            Self::Any => String::new(),
            Self::Existing => format!("{START}unknown\n"),
            Self::Only(id) => format!("{START}{id:032x}\n"),
        }
    }
}
