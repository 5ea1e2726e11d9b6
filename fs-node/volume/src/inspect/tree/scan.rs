//! A depth-first scan of a gfs2 volume's directories, for `fs-node inspect tree`.
//!
//! On a damaged volume, a directory entry can point to one of the directory's own ancestors, and a naive scan would
//! then never end. This scan enters a directory only from the parent that its `..` entry names, and only once from that
//! parent, so it always terminates.

use std::collections::{BTreeMap, BTreeSet};

use fs_core::gfs2::directory::{self, Listed};
use fs_core::gfs2::disk::{Dinode, DinodeFlags};
use fs_core::gfs2::{Corrupt, Error, file};

use crate::inspect::View;

/// How many entries of a directory are read into memory at once.
const NAMES_MAX: usize = 1024;

/// A directory entry and the file that it refers to.
pub(super) struct Visit<'a> {
    /// The path from the root, without a leading slash. Empty for the root.
    pub(super) path: &'a [u8],
    /// The number of directories above the file.
    pub(super) depth: usize,
    /// The entry in the parent directory. `None` for the root, and for an unreadable part of a directory.
    pub(super) dirent: Option<Dirent>,
    pub(super) target: Target<'a>,
    /// Any damage found in this file or directory.
    pub(super) error: Option<Error>,
}

/// A directory entry's position and contents.
#[derive(Clone, Copy)]
pub(super) struct Dirent {
    /// The number of entries before this one in the directory's listing.
    pub(super) position: u64,
    /// The offset at which a listing resumes after this entry, as from `telldir`.
    pub(super) next: u32,
    pub(super) inode: u64,
    /// The file type recorded in the entry.
    pub(super) kind: u16,
}

/// What a directory entry refers to.
pub(super) enum Target<'a> {
    Inode(Box<Dinode>),
    /// A hard link to an inode that was already visited under this path.
    HardLink(&'a [u8]),
    /// The inode, or a part of the directory being listed, is unreadable.
    Unreadable,
}

/// A directory that is being listed.
struct Level {
    inode: Dinode,
    names: Names,
    /// The length of its path in bytes.
    path: usize,
    /// The subdirectories entered so far.
    entered: BTreeSet<u64>,
}

/// An inode with several hard links: its first path, and the number of links not yet visited.
struct Linked {
    path: Vec<u8>,
    left: u32,
}

pub(super) struct Scan<'a> {
    view: &'a View<'a>,
    path: Vec<u8>,
    levels: Vec<Level>,
    linked: BTreeMap<u64, Linked>,
    /// An inode whose last link was just visited. The next step removes it from `linked`.
    exhausted: Option<u64>,
    has_begun: bool,
}

impl<'a> Scan<'a> {
    pub(super) const fn new(view: &'a View<'a>) -> Self {
        Self {
            view,
            path: Vec::new(),
            levels: Vec::new(),
            linked: BTreeMap::new(),
            exhausted: None,
            has_begun: false,
        }
    }

    /// Returns the next entry, which is valid until the next call.
    pub(super) fn next(&mut self) -> Option<Visit<'_>> {
        if !self.has_begun {
            self.has_begun = true;
            return Some(self.begin());
        }
        if let Some(number) = self.exhausted.take() {
            self.linked.remove(&number);
        }
        loop {
            let depth = self.levels.len();
            let level = self.levels.last_mut()?;
            self.path.truncate(level.path);
            match level.names.next(self.view, &level.inode) {
                None => {
                    self.levels.pop();
                }
                Some(Err(error)) => {
                    return Some(Visit {
                        path: &self.path,
                        depth,
                        dirent: None,
                        target: Target::Unreadable,
                        error: Some(error),
                    });
                }
                Some(Ok((listed, _))) if matches!(&listed.name[..], b"." | b"..") => {}
                Some(Ok((listed, dirent))) => return Some(self.visit(&listed, dirent)),
            }
        }
    }

    fn begin(&mut self) -> Visit<'_> {
        let root = self.view.inode(self.view.superblock.root.address);
        let root = root.and_then(|root| match root.is_directory() {
            true => Ok(root),
            false => Err(Corrupt::field(root.inum.address, "di_mode", root.mode.into()).into()),
        });
        let (target, error) = match root {
            Ok(root) => {
                self.enter(root.clone());
                (Target::Inode(Box::new(root)), None)
            }
            Err(error) => (Target::Unreadable, Some(error)),
        };
        Visit {
            path: &[],
            depth: 0,
            dirent: None,
            target,
            error,
        }
    }

    fn enter(&mut self, inode: Dinode) {
        self.levels.push(Level {
            inode,
            names: Names::default(),
            path: self.path.len(),
            entered: BTreeSet::new(),
        });
    }

    fn visit(&mut self, listed: &Listed, dirent: Dirent) -> Visit<'_> {
        let depth = self.levels.len();
        if !self.path.is_empty() {
            self.path.push(b'/');
        }
        self.path.extend_from_slice(&listed.name);
        let (target, error) = match self.read(listed) {
            Err(error) => (Target::Unreadable, Some(error)),
            Ok(inode) if inode.is_directory() => {
                let error = self.check_subdirectory(&inode).err();
                if error.is_none() {
                    self.enter(inode.clone());
                }
                (Target::Inode(Box::new(inode)), error)
            }
            Ok(inode) if inode.links > 1 && self.was_seen(&inode) => {
                // `was_seen` has just found this entry.
                let first = self.linked.get(&inode.inum.address);
                let first = first.map_or(&[][..], |linked| &linked.path);
                (Target::HardLink(first), None)
            }
            Ok(inode) => (Target::Inode(Box::new(inode)), None),
        };
        Visit {
            path: &self.path,
            depth,
            dirent: Some(dirent),
            target,
            error,
        }
    }

    /// Reads an entry's inode, and checks that its formal number and type match the entry.
    fn read(&self, listed: &Listed) -> Result<Dinode, Error> {
        let inum = listed.found.inum;
        let inode = self.view.inode(inum.address)?;
        if inode.inum.formal != inum.formal {
            let formal = inode.inum.formal;
            return Err(Corrupt::field(inum.address, "no_formal_ino", formal).into());
        }
        if inode.file_type() != Some(listed.found.kind) {
            return Err(Corrupt::field(inum.address, "di_mode", inode.mode.into()).into());
        }
        Ok(inode)
    }

    /// Checks that a directory's `..` names the current directory, and that it was not entered before.
    fn check_subdirectory(&mut self, inode: &Dinode) -> Result<(), Error> {
        let number = inode.inum.address;
        let level = self.levels.last_mut().expect("a name is in a directory");
        let parent = level.inode.inum.address;
        let above = directory::look_up(self.view.blocks, inode, b"..")?;
        let above = above.map_or(0, |found| found.inum.address);
        if above != parent || number == parent {
            return Err(Corrupt::pointer(number, above).into());
        }
        match level.entered.insert(number) {
            true => Ok(()),
            false => Err(Corrupt::pointer(parent, number).into()),
        }
    }

    /// Returns whether a hard-linked inode was already visited. Keeps its first path until its last link is visited.
    fn was_seen(&mut self, inode: &Dinode) -> bool {
        let number = inode.inum.address;
        match self.linked.get_mut(&number) {
            Some(linked) => {
                linked.left -= 1;
                self.exhausted = (linked.left == 0).then_some(number);
                true
            }
            None => {
                let linked = Linked {
                    path: self.path.clone(),
                    left: inode.links - 1,
                };
                self.linked.insert(number, linked);
                false
            }
        }
    }
}

/// Reads a directory's entries in batches, in the order in which the kernel lists them.
struct Names {
    /// The buffered entries, in reverse order.
    ready: Vec<Listed>,
    /// Where the listing resumes. `None` at the end.
    cookie: Option<u64>,
    position: u64,
    /// The batch size.
    count: usize,
}

impl Default for Names {
    fn default() -> Self {
        Self {
            ready: Vec::new(),
            cookie: Some(0),
            position: 0,
            count: NAMES_MAX,
        }
    }
}

impl Names {
    fn next(&mut self, view: &View<'_>, inode: &Dinode) -> Option<Result<(Listed, Dirent), Error>> {
        // An entry's resume offset comes from its successor, so buffer two entries unless the listing has ended.
        while self.ready.len() < 2 && self.cookie.is_some() {
            if let Err(error) = self.fetch(view, inode) {
                return Some(Err(error));
            }
        }
        let listed = self.ready.pop()?;
        let dirent = Dirent {
            position: self.position,
            next: match self.ready.last() {
                Some(next) => next.hash >> 1,
                None => (listed.hash >> 1) + 1,
            },
            inode: listed.found.inum.address,
            kind: listed.found.kind as u16,
        };
        self.position += 1;
        Some(Ok((listed, dirent)))
    }

    /// Reads the next batch. If a leaf is damaged, the listing resumes after it.
    fn fetch(&mut self, view: &View<'_>, inode: &Dinode) -> Result<(), Error> {
        let Some(cookie) = self.cookie else {
            return Ok(());
        };
        match directory::list_from(view.blocks, inode, cookie, self.count) {
            Ok(batch) => {
                self.cookie = batch.next;
                self.ready.splice(0..0, batch.names.into_iter().rev());
                Ok(())
            }
            // The entries before the damage can still be read one by one.
            Err(_) if self.count > 1 => {
                self.count = 1;
                Ok(())
            }
            Err(error) => {
                self.count = NAMES_MAX;
                self.cookie = cookie_after_leaf(view, inode, cookie);
                Err(error)
            }
        }
    }
}

/// Returns the cookie that skips an unreadable leaf. Thousands of hash table pointers can lead to the same leaf.
fn cookie_after_leaf(view: &View<'_>, inode: &Dinode, cookie: u64) -> Option<u64> {
    if !inode.flags.contains(DinodeFlags::EXHASH) {
        return None;
    }
    let bits = 31 - u32::from(inode.depth);
    let pointers = 1 << inode.depth;
    let first = (cookie & u64::from(u32::MAX)) >> bits;
    // Stop at the end of this hash table block: the next one may be readable even if this one is not.
    let per_block = view.superblock.geometry.journaled_bytes() as u64 / 8;
    let count = (per_block - first % per_block).min(pointers - first);
    let mut table = vec![0; 8 * count as usize];
    let same = match file::read(view.blocks, inode, 8 * first, &mut table) {
        Ok(_) => {
            let all = table.chunks_exact(8);
            all.take_while(|pointer| *pointer == &table[..8]).count() as u64
        }
        Err(_) => count,
    };
    let next = first + same;
    (next < pointers).then_some(next << bits)
}
