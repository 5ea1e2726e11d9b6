//! A compact representation of [`KernelSize`], the state machine for a mounted file's cached size. It saves memory
//! while the cached size is correct.

use super::{Attributes, KernelSize, Thread, Timing};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Rest {
    pub(crate) file: Attributes,
    pub(crate) is_current: bool,
    floor: u64,
    least_recent: u64,
    changer: Thread,
    is_imposed: bool,
    is_falling: bool,
}

impl KernelSize {
    /// Returns the compact representation, which may omit some state. The caller must check that [`Rest::wake`]
    /// restores the state machine exactly.
    pub(crate) const fn rest(&self) -> Rest {
        Rest {
            file: self.file,
            is_current: self.is_current,
            floor: self.floor,
            least_recent: self.recent.0,
            changer: self.changer,
            is_imposed: self.imposed.is_some(),
            is_falling: self.is_falling,
        }
    }
}

impl Rest {
    pub(crate) fn wake(self, timing: Timing) -> KernelSize {
        let Attributes { size, rights } = self.file;
        KernelSize {
            file: self.file,
            is_current: self.is_current,
            floor: self.floor,
            least: size,
            most: size,
            rights,
            recent: (self.least_recent, size),
            imposed: self.is_imposed.then_some((self.changer, size)),
            is_falling: self.is_falling,
            changer: self.changer,
            ..KernelSize::new(timing)
        }
    }
}
