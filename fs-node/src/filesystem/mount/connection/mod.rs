//! The daemon's means of acting on the kernel, apart from replies: notifications, system calls on its own mount, and
//! control of the threads that read `/dev/fuse`.

pub(super) mod abilities;
pub(super) mod mount_point;
pub(super) mod notify;
pub(super) mod own_calls;
mod polling;
pub(super) mod readers;
pub(super) mod synchronous;

use std::sync::{Arc, OnceLock};

use self::abilities::Abilities;
use self::notify::Kernel;

/// The connection of one mount to the kernel. It outlasts a rejoin, unless a new mount replaces the old one.
#[derive(Default)]
pub(crate) struct Connection {
    kernel: OnceLock<Arc<Kernel>>,
    abilities: OnceLock<Abilities>,
}

impl Connection {
    pub(super) fn set_kernel(&self, kernel: Arc<Kernel>) {
        self.kernel.get_or_init(|| kernel);
    }

    pub(super) fn kernel(&self) -> &Kernel {
        self.kernel.get().expect("set before the first request")
    }

    pub(super) fn set_abilities(&self, abilities: Abilities) {
        self.abilities.get_or_init(|| abilities);
    }

    pub(super) fn abilities(&self) -> Abilities {
        self.abilities.get().copied().unwrap_or_default()
    }
}
