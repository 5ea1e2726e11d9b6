//! The daemon's means of acting on the kernel, apart from replies: notifications, system calls on its own mount, BPF
//! programs, and control of the threads that read `/dev/fuse`.

pub(super) mod abilities;
pub(super) mod bpf;
pub(super) mod mount_point;
pub(super) mod notify;
pub(super) mod own_calls;
mod polling;
pub(super) mod readers;
pub(super) mod synchronous;

use std::sync::{Arc, OnceLock};

use self::abilities::Abilities;
use self::bpf::lost_reads::LostReads;
use self::bpf::{Needs, Programs};
use self::notify::Kernel;

/// The connection of one mount to the kernel. It outlasts a rejoin, unless a new mount replaces the old one.
#[derive(Default)]
pub(crate) struct Connection {
    kernel: OnceLock<Arc<Kernel>>,
    abilities: OnceLock<Abilities>,
    needs: Needs,
    programs: OnceLock<Programs>,
}

impl Connection {
    pub(super) fn new(needs: Needs) -> Self {
        Self {
            needs,
            ..Self::default()
        }
    }

    /// Also attaches the BPF programs, so call this before the first request is served.
    pub(super) fn set_kernel(&self, kernel: Arc<Kernel>) {
        let kernel = self.kernel.get_or_init(|| kernel);
        (self.programs).get_or_init(|| Programs::attach(kernel, self.needs));
    }

    pub(super) fn lost_reads(&self) -> Option<&LostReads> {
        self.programs.get()?.lost_reads.as_ref()
    }

    pub(super) fn kernel(&self) -> &Kernel {
        self.kernel.get().expect("set before the first request")
    }

    /// Works like [`Self::kernel`], but returns `None` if the mount has failed to start.
    pub(super) fn try_kernel(&self) -> Option<&Kernel> {
        self.kernel.get().map(|kernel| &**kernel)
    }

    pub(super) fn set_abilities(&self, abilities: Abilities) {
        self.abilities.get_or_init(|| abilities);
    }

    pub(super) fn abilities(&self) -> Abilities {
        self.abilities.get().copied().unwrap_or_default()
    }
}
