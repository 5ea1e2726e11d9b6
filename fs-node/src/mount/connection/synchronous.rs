//! Reads the mount's options, and tracks changes of the option `sync`.
//!
//! On a mount with `sync`, the kernel marks writes as synchronous, but no other requests. The kernel also does not tell
//! the daemon about a remount. So the daemon polls the mount table, which signals every change.

use std::fs::File;
use std::io;

use glockwork_common::mount_table::{self, Mount};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

pub(crate) struct SyncOption {
    /// `None` without `/proc`.
    table: Option<File>,
    device: (u32, u32),
    /// Locked during a check, because only the first `poll` after a change reports it.
    known: Mutex<Known>,
}

struct Known {
    is_set: bool,
    /// Whether the table has changed since it could last be read.
    is_outdated: bool,
}

impl Known {
    /// Reads the table if it is outdated, and returns whether to sync. In case of doubt it returns true, which only
    /// costs time.
    fn refresh(&mut self, read: impl FnOnce() -> io::Result<Option<bool>>) -> bool {
        if self.is_outdated
            && let Ok(found) = read()
        {
            // A mount that was detached lazily has no line, and keeps its options.
            (self.is_set, self.is_outdated) = (found.unwrap_or(self.is_set), false);
        }
        self.is_set || self.is_outdated
    }
}

impl SyncOption {
    /// Tracks the mount with this device number. `is_set` applies until the mount table says otherwise.
    pub(crate) fn new(device: (u32, u32), is_set: bool) -> Self {
        let table = File::open("/proc/self/mountinfo").ok();
        let is_outdated = table.is_some();
        let mut known = Known {
            is_set,
            is_outdated,
        };
        known.refresh(|| read(device));
        Self {
            known: Mutex::new(known),
            table,
            device,
        }
    }

    /// Returns whether the mount has the option now. Costs one system call unless a mount has changed.
    pub(crate) fn is_set(&self) -> bool {
        let mut known = self.known.lock();
        if let Some(table) = &self.table {
            let mut changes = [PollFd::new(table, PollFlags::PRI)];
            known.is_outdated |= poll(&mut changes, Some(&Timespec::default())) != Ok(0);
        }
        known.refresh(|| read(self.device))
    }
}

/// Returns `None` if the table lacks the mount.
fn read(device: (u32, u32)) -> io::Result<Option<bool>> {
    Ok(find(device)?.map(|mount| mount.filesystem_has("sync")))
}

/// Returns the options of the first mount with this device number, and those of its filesystem.
pub(crate) fn options_of(device: (u32, u32)) -> Option<[String; 2]> {
    let mount = find(device).ok()??;
    Some([mount.options, mount.filesystem_options])
}

fn find(device: (u32, u32)) -> io::Result<Option<Mount>> {
    let mut table = mount_table::read("/proc/self")?.into_iter();
    Ok(table.find(|mount| mount.device == device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_syncs_until_it_can_read_a_changed_table() {
        let (is_set, is_outdated) = (false, true);
        let mut known = Known {
            is_set,
            is_outdated,
        };
        assert!(known.refresh(|| Err(io::Error::from_raw_os_error(libc::EMFILE))));
        assert!(!known.refresh(|| Ok(Some(false))));
        assert!(!known.refresh(|| unreachable!("nothing has changed")));
    }
}
