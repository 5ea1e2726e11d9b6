//! Tests file data on real gfs2 volumes: against a simple model, on full volumes, and with damaged blocks.
//!
//! Failing cases are saved in `proptest-regressions`. `GLOCKWORK_LONG=1` runs twenty times as many cases.

mod allocation;
mod crash;
mod damage;
mod model;
mod random;
mod truncation;

use std::ops::Range;

use fs_core::gfs2::disk::{Dinode, DinodeFlags, StatfsChange};
use fs_core::gfs2::namespace;
use fs_core::gfs2::{Error, Need, Progress, Transaction, file};

use crate::volume::{BLOCK_SIZES, FILE, Volume};

impl Volume {
    /// Creates an empty file in the root directory, and returns its inode's block.
    fn create_file(&mut self, name: &str, is_journaled: bool) -> u64 {
        let root = self.root();
        let created = self.run(|tx| {
            let mut created = namespace::create(tx, root, name.as_bytes(), &FILE)?;
            created.flags.set(DinodeFlags::JDATA, is_journaled);
            tx.put_inode(&created)?;
            Ok(created.inum.address)
        });
        created.expect("a new file")
    }

    /// Returns the free block count from the statfs file.
    fn free(&self) -> i64 {
        let statfs = self.inode(self.system.statfs);
        let bytes = file::read_all(&self.image, &statfs, 4096).expect("its numbers");
        StatfsChange::decode(&bytes, 0).free
    }

    /// Runs an operation as a node does: first without any resource group's glock, and then with those that the
    /// operation asks for. Fails with [`Error::NoSpace`] if it needs more space although it holds all groups.
    fn run_on_inode<T>(
        &mut self,
        number: u64,
        operation: impl Fn(&mut Transaction<'_>, &mut Dinode) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let before = self.inode(number);
        let mut held: Vec<usize> = Vec::new();
        loop {
            let mut inode = before.clone();
            let done = self.run_holding(&held, |tx| operation(tx, &mut inode));
            match done {
                Err(Error::Needs(Need::Group(group))) => {
                    assert!(!held.contains(&group), "group {group} is already held");
                    // One group must be enough for each step.
                    held = vec![group];
                }
                Err(Error::Needs(Need::Space { .. })) => {
                    if held.len() == self.image.index.groups().len() {
                        assert_eq!(inode, before, "a failed operation changed the inode");
                        return Err(Error::NoSpace);
                    }
                    held.push(held.len());
                }
                Err(error) => {
                    assert_eq!(inode, before, "a failed operation changed the inode");
                    return Err(error);
                }
                Ok(done) => {
                    assert_eq!(inode, self.inode(number), "the inode was not written");
                    return Ok(done);
                }
            }
        }
    }

    /// Allocates as many of the blocks as one transaction can, and returns the end of the allocated part.
    fn allocate_some(&mut self, number: u64, blocks: &Range<u64>) -> Result<u64, Error> {
        let allocated = self.run_on_inode(number, |tx, inode| {
            file::allocate(tx, inode, blocks.clone())
        });
        Ok(allocated?.end)
    }

    fn allocate(&mut self, number: u64, mut blocks: Range<u64>) {
        while !blocks.is_empty() {
            blocks.start = self.allocate_some(number, &blocks).expect("room");
        }
    }

    /// Truncates a file, and returns the number of steps that it took.
    fn truncate(&mut self, number: u64, size: u64) -> usize {
        let mut steps = 1;
        loop {
            let truncated = self.run_on_inode(number, |tx, inode| file::truncate(tx, inode, size));
            let truncated = truncated.expect("a truncation");
            if let Some(stale) = truncated.stale {
                self.image.edit(stale.address)[stale.bytes].fill(0);
            }
            if truncated.progress == Progress::Done {
                return steps;
            }
            steps += 1;
        }
    }

    fn punch(&mut self, number: u64, blocks: &Range<u64>) {
        let punch = |volume: &mut Self| {
            volume.run_on_inode(number, |tx, inode| file::punch(tx, inode, blocks.clone()))
        };
        while punch(self).expect("a hole") == Progress::More {}
    }

    fn release(&mut self, number: u64) {
        while self.run_on_inode(number, file::release).expect("a step") == Progress::More {}
        assert_eq!(self.inode(number).blocks, 1);
    }
}
