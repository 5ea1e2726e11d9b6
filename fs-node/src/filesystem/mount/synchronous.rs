//! Reads the mount's options, and follows the option `sync`.
//!
//! The kernel flags the writes of such a mount, but no other request, and it does not tell the daemon of a remount. So
//! the daemon polls the mount table, which signals every change.

use std::fs::{self, File};
use std::sync::Mutex;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::filesystem::locked;

const TABLE: &str = "/proc/self/mountinfo";

pub(crate) struct SyncOption {
    /// `None` without `/proc`.
    table: Option<File>,
    device: (u32, u32),
    /// Locked during a check, because only the first `poll` after a change reports it.
    is_set: Mutex<bool>,
}

impl SyncOption {
    /// Follows the mount with this device number. `is_set` holds until the table says otherwise.
    pub(super) fn new(device: (u32, u32), is_set: bool) -> Self {
        let table = File::open(TABLE).ok();
        Self {
            is_set: Mutex::new(read(device).unwrap_or(is_set)),
            table,
            device,
        }
    }

    /// Returns whether the mount has the option now. Costs one system call unless a mount has changed.
    pub(super) fn is_set(&self) -> bool {
        let mut is_set = locked(&self.is_set);
        if let Some(table) = &self.table {
            let mut changes = [PollFd::new(table, PollFlags::PRI)];
            if poll(&mut changes, Some(&Timespec::default())) != Ok(0) {
                // A mount that was detached lazily has no line, and keeps its options.
                *is_set = read(self.device).unwrap_or(*is_set);
            }
        }
        *is_set
    }
}

fn read(device: (u32, u32)) -> Option<bool> {
    let [_, options] = options_of(device)?;
    Some(options.split(',').any(|option| option == "sync"))
}

/// Returns the options of the first mount with this device number, and those of its filesystem.
pub(super) fn options_of((major, minor): (u32, u32)) -> Option<[String; 2]> {
    let (table, device) = (fs::read(TABLE).ok()?, format!("{major}:{minor}"));
    let table = String::from_utf8_lossy(&table);
    let is_ours = |line: &&str| line.split(' ').nth(2) == Some(&device);
    let mut fields = table.lines().find(is_ours)?.split(' ');
    Some([fields.nth(5)?.into(), fields.next_back()?.into()])
}
