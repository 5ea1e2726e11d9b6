//! The gRPC metadata of `Inspect.Graph`, the call that returns the lock graph (holders, waiters and deadlocks). With it
//! a client asks for a part of a large graph, and a server says what it omitted. Older servers and clients ignore it.

use glockwork_proto::internal::carriers::keys;

/// In a request: a pattern in UTF-8. The graph has only the resources whose names match it.
pub const RESOURCE_KEY: &str = keys::RESOURCE_KEY;

/// In a request for one lockspace: a resource's name. The reply has only its locks, without names, tasks or edges.
pub const ONE_RESOURCE_KEY: &str = keys::ONE_RESOURCE_KEY;

/// In a request, with any value: a graph that is too large is truncated instead of refused.
pub const SUMMARY_KEY: &str = keys::SUMMARY_KEY;

/// In a request, with any value: the graph has only the resources with a waiter.
pub const WAITED_FOR_KEY: &str = keys::WAITED_FOR_KEY;

/// In a request of `Inspect.Programs`: a volume's lockspace. The reply has the files that its mounts are using, each
/// with the inode number as the owner and the path as the name.
pub const PATHS_KEY: &str = keys::PATHS_KEY;

/// In a reply: the [`LeftOut::name`].
pub const LEFT_OUT_KEY: &str = keys::LEFT_OUT_KEY;

/// What a graph omits because of its size. Each variant includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum LeftOut {
    /// The graph is whole.
    #[default]
    Nothing,
    /// Locks that block no request.
    Idle,
    /// The shorter waits. The server has searched them for deadlocks.
    Waits,
    /// Waits that the server has not searched.
    Unsearched,
}

impl LeftOut {
    /// Returns the name used on the wire and in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Idle => "idle",
            Self::Waits => "waits",
            Self::Unsearched => "unsearched",
        }
    }

    /// Parses the result of [`Self::name`]. An unknown name counts as the worst case.
    #[must_use]
    pub fn read(name: Option<impl AsRef<[u8]>>) -> Self {
        let Some(name) = name else {
            return Self::Nothing;
        };
        let mut known = [Self::Nothing, Self::Idle, Self::Waits].into_iter();
        known
            .find(|one| one.name().as_bytes() == name.as_ref())
            .unwrap_or(Self::Unsearched)
    }

    /// Returns a message that explains what is missing and where to find it.
    #[must_use]
    pub const fn complaint(self) -> Option<&'static str> {
        Some(match self {
            Self::Nothing => return None,
            Self::Idle => {
                "too many locks: those that block no request are left out; dlm locks lists all"
            }
            Self::Waits => {
                "too many waits: only deadlocks and the longest are shown; dlm locks --waiting lists all"
            }
            Self::Unsearched => {
                "too many waiting locks for a complete deadlock search; try dlm graph --lockspace or --resource"
            }
        })
    }
}
