//! The value of a glock: 32 bytes that its lock carries from one holder to the next, on any node.
//!
//! As in gfs2 (`gl_lksb.sb_lvbptr`), glocks of inodes, resource groups and quotas have one. It records, for example, a
//! group's free space or an inode's last deleted generation. Any holder may read it, and a holder in EX may set it. The
//! lock manager gets it with the message that gives up EX. If the node is lost before that, the next holder finds the
//! value marked invalid.

use alloc::boxed::Box;

/// The size of a glock's value, which is the default size of a lockspace's value blocks.
pub const VALUE_BYTES: usize = dlm_core::value::VALUE_BYTES_DEFAULT;

/// The value block of a glock's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct GlockValue {
    /// The bytes that were set last, or zeros if none were ever set.
    pub bytes: [u8; VALUE_BYTES],
    /// False if a node that could have set the bytes was lost. The holder must then read the information from storage
    /// instead. Setting a value makes it valid again.
    pub valid: bool,
}

impl GlockValue {
    /// The value before any holder has set one.
    pub const UNSET: Self = Self {
        bytes: [0; VALUE_BYTES],
        valid: true,
    };

    /// No valid value.
    pub const NONE: Self = Self {
        bytes: [0; VALUE_BYTES],
        valid: false,
    };
}

/// The glock's copy of its value. It is boxed because most glocks have none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct CachedValue {
    /// `None` if no value has been set.
    pub(super) cached: Option<Box<GlockValue>>,
    /// Whether this node has set the value and the lock manager does not have it yet.
    pub(crate) unstored: bool,
}

impl CachedValue {
    pub(super) fn set(&mut self, value: GlockValue) {
        match &mut self.cached {
            Some(cached) => **cached = value,
            None => self.cached = Some(Box::new(value)),
        }
    }
}
