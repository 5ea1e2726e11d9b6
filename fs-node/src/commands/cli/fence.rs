//! The flags that choose how a dead node is fenced.

use clap::{Args, ValueEnum};
use fs_node::node::Fence;

/// The heading of these options in `--help`.
pub(super) const FAILURES: &str = "Failure handling";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FenceChoice {
    /// Keep a dead host's files locked until the host has rebooted, or until you run dlm fence confirm
    Manual,
    /// Release a dead host's locks when its lease expires. A host that was only paused, or a delayed write, can then
    /// corrupt the volume
    Lease,
}

/// Flags that `mount`, `run` and `exec` share.
#[derive(Debug, Args)]
pub(crate) struct FenceArgs {
    /// How to handle a dead node if the lock servers have no fence. All nodes of a volume must agree [default: manual,
    /// unless the volume uses reservations or is an image on a local filesystem]
    #[arg(long, ignore_case = true, help_heading = FAILURES)]
    fence: Option<FenceChoice>,
    /// The same as --fence manual. It overrides --fence lease
    #[arg(long, env = "GLOCKWORK_FENCED", help_heading = FAILURES)]
    fenced: bool,
}

impl FenceArgs {
    /// Returns whether the operator requires a fence even where the volume needs none.
    pub(crate) fn is_forced(&self) -> bool {
        self.fenced || self.fence == Some(FenceChoice::Manual)
    }

    pub(crate) const fn choice(&self) -> Fence {
        match self.fence {
            Some(FenceChoice::Lease) => Fence::Lease,
            Some(FenceChoice::Manual) | None => Fence::IfNeeded,
        }
    }
}
