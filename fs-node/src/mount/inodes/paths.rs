//! Builds the paths of inodes for messages and reports, from the names under which the mount has last seen them.

use std::path::Path;

use super::{InodeState, Inodes, Link};

/// The maximum depth of a path. Outdated names can form a cycle.
const DEPTH_MAX: usize = 64;

impl InodeState {
    /// Notes that the kernel has the inode under this name.
    pub(crate) fn set_link(&mut self, directory: u64, name: &[u8]) {
        let is_known = matches!(&self.link, Some(link) if (link.0, &*link.1) == (directory, name));
        if !is_known && name != b"." {
            self.had_other_name |= self.link.replace((directory, name.into())).is_some();
        }
    }
}

impl Inodes {
    pub(crate) fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// Builds a path from the names that this mount has last seen, without a lock or a read.
    pub(crate) fn path_of(&self, mut number: u64, mut link: Option<Link>) -> Option<String> {
        let (root, mut names) = (self.root, Vec::new());
        while number != root && names.len() < DEPTH_MAX {
            let last = || self.get(number)?.state().link.clone();
            let Some((directory, name)) = link.take().or_else(last) else {
                break;
            };
            names.push(String::from_utf8_lossy(&name).into_owned());
            number = directory;
        }
        let top = match number == root {
            true => self.mount_point.to_string_lossy(),
            false => names.first().map(|_| "…".into())?,
        };
        names.push(top.into_owned());
        names.reverse();
        Some(names.join("/"))
    }

    pub(crate) fn path_or_number(&self, number: u64) -> String {
        self.path_of(number, None)
            .unwrap_or_else(|| format!("inode {number}"))
    }
}
