//! Test volumes: our own `mkfs` makes them, operations change them in memory, and `fsck.gfs2` checks them if it is
//! installed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use fs_core::gfs2::disk::{Dinode, Geometry, SUPERBLOCK_OFFSET, StatfsChange, Superblock, Time};
use fs_core::gfs2::format::{Options, lay_out};
use fs_core::gfs2::namespace::{self, Content, Dentry, New};
use fs_core::gfs2::quota::{self, QuotaId};
use fs_core::gfs2::space::{Index, Space};
use fs_core::gfs2::{Error, Image, Need, Progress, System, Transaction};
use glockwork_testing::gfs2_utils;
use glockwork_testing::needs::has_gfs2_utils;
use tempfile::NamedTempFile;

/// The initial time of a volume's clock, which advances by one second with each operation.
const START_SECONDS: i64 = 1_700_000_000;

pub(crate) const BLOCK_SIZES: [u32; 4] = [512, 1024, 2048, 4096];

pub(crate) const FILE: New<'_> = New {
    content: Content::Regular,
    permissions: 0o644,
    uid: 1,
    gid: 2,
};

pub(crate) const DIRECTORY: New<'_> = New {
    content: Content::Directory,
    permissions: 0o755,
    ..FILE
};

/// Describes an existing name of `inode` in `directory`.
pub(crate) fn dentry(directory: u64, name: &[u8], inode: u64) -> Dentry<'_> {
    Dentry {
        directory,
        name,
        inode: Some(inode),
    }
}

/// A volume in memory. Every operation updates its statfs counts.
#[derive(Clone)]
pub(crate) struct Volume {
    pub(crate) image: Image,
    pub(crate) superblock: Superblock,
    pub(crate) system: System,
    operations: i64,
    /// The number of journal blocks that the last operation needed.
    pub(crate) last_size: usize,
    /// The block usage of each user and group, summed from the changes that the operations reported.
    used: BTreeMap<QuotaId, i64>,
}

pub(crate) fn scratch_file() -> NamedTempFile {
    NamedTempFile::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a scratch file")
}

impl Volume {
    /// Makes an empty 64 MiB volume of the newest format.
    pub(crate) fn make(block_bytes: u32) -> Self {
        Self::make_of(block_bytes, 64)
    }

    /// Makes a volume for each of [`BLOCK_SIZES`].
    pub(crate) fn of_each_size() -> impl Iterator<Item = (u32, Self)> {
        BLOCK_SIZES.into_iter().map(|size| (size, Self::make(size)))
    }

    /// Makes a volume of this size, of which the journal takes 8 MiB.
    pub(crate) fn make_of(block_bytes: u32, mebibytes: u64) -> Self {
        static MADE: Mutex<BTreeMap<(u32, u64), Volume>> = Mutex::new(BTreeMap::new());
        let mut made = MADE.lock().unwrap_or_else(PoisonError::into_inner);
        let volume = made.entry((block_bytes, mebibytes)).or_insert_with(|| {
            let geometry = Geometry::new(block_bytes).expect("a block size");
            let blocks = mebibytes << (20 - geometry.block_shift());
            let options = Options {
                journal_mib: Some(8),
                // The smallest resource groups, so that there are several.
                group_mib: 32,
                ..Options::new(geometry, blocks, Time::default())
            };
            let layout = lay_out(&options).expect("a volume");
            Self::new(layout.image(), layout.superblock().clone())
        });
        volume.clone()
    }

    /// Loads a volume from an image file.
    pub(crate) fn load(path: &Path) -> Self {
        let bytes = fs::read(path).expect("a volume");
        let superblock = Superblock::decode(&bytes[SUPERBLOCK_OFFSET as usize..]);
        let superblock = superblock.expect("a superblock of gfs2");
        let geometry = superblock.geometry;
        let blocks = bytes.chunks_exact(geometry.block_bytes());
        let mut image = Image::new(geometry, blocks.len() as u64);
        for (number, block) in (0..).zip(blocks) {
            if block.iter().any(|&byte| byte != 0) {
                image.write(number, block.into());
            }
        }
        let index = System::group_index(&image, &superblock).expect("its index");
        image.index = Index::decode(&index, geometry, image.length()).expect("a sound index");
        Self::new(image, superblock)
    }

    /// Wraps an image that is already in memory.
    pub(crate) fn new(image: Image, superblock: Superblock) -> Self {
        let system = System::find(&image, &superblock).expect("its files");
        let used = count(&image);
        Self {
            image,
            superblock,
            system,
            operations: 0,
            last_size: 0,
            used,
        }
    }

    pub(crate) fn inode(&self, number: u64) -> Dinode {
        fs_core::gfs2::inode(&self.image, number).expect("an inode")
    }

    pub(crate) fn root(&self) -> u64 {
        self.superblock.root.address
    }

    /// Returns the indexes of all resource groups.
    pub(crate) fn groups(&self) -> Vec<usize> {
        (0..self.image.index.groups().len()).collect()
    }

    /// Creates an inode with this name in the directory `parent`.
    pub(crate) fn create(&mut self, parent: u64, name: &[u8], new: &New<'_>) -> Dinode {
        let created = self.run(|tx| namespace::create(tx, parent, name, new));
        created.unwrap_or_else(|error| panic!("{name:?}: {error}"))
    }

    /// Frees an inode's blocks while holding one resource group's glock at a time, and returns the number of steps.
    pub(crate) fn release_by_group(
        &mut self,
        number: u64,
        release: impl Fn(&mut Transaction<'_>, &mut Dinode) -> Result<Progress, Error>,
        mut each: impl FnMut(&Self),
    ) -> usize {
        let (mut held, mut steps) = (0, 0);
        loop {
            let mut dinode = self.inode(number);
            match self.run_holding(&[held], |tx| release(tx, &mut dinode)) {
                Err(Error::Needs(Need::Group(group))) => held = group,
                Err(error) => panic!("{error}"),
                Ok(progress) => {
                    assert_eq!(self.inode(number), dinode);
                    steps += 1;
                    each(self);
                    if progress == Progress::Done {
                        return steps;
                    }
                }
            }
        }
    }

    /// Frees an inode that has no other block.
    pub(crate) fn free_dinode(&mut self, number: u64) {
        let freed = self.run(|tx| tx.free_dinode(number));
        freed.expect("the inode has no other block");
    }

    /// Replaces the image, for example after a replay, and recounts the quota usage.
    pub(crate) fn replace(&mut self, image: Image) {
        self.used = count(&image);
        self.image = image;
    }

    /// Runs an operation while holding all resource groups. If it succeeds, applies its changes and updates the shared
    /// statfs file at once.
    pub(crate) fn run<T>(
        &mut self,
        operation: impl FnOnce(&mut Transaction<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.run_holding(&self.groups(), operation)
    }

    /// Works like [`Self::run`], but holds only the glocks of the resource groups `held`.
    pub(crate) fn run_holding<T>(
        &mut self,
        held: &[usize],
        operation: impl FnOnce(&mut Transaction<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.operations += 1;
        let now = Time {
            seconds: START_SECONDS + self.operations,
            nanoseconds: 1,
        };
        let space = Space {
            index: &self.image.index,
            held,
            is_pending: &|_| false,
        };
        let mut tx = Transaction::new(&self.image, space, now);
        let done = operation(&mut tx)?;
        self.last_size = tx.size();
        for (id, blocks) in quota::used(&tx).expect("inodes") {
            *self.used.entry(id).or_default() += blocks;
        }
        let changes = tx.finish();
        self.image.apply(&changes);
        let numbers = self.image.edit(self.system.statfs);
        let total = StatfsChange::decode(numbers, Dinode::BYTES) + changes.statfs;
        total.encode(numbers, Dinode::BYTES);
        Ok(done)
    }

    /// Checks that `fsck.gfs2` reports no problem, and that the actual usage of users and groups equals the sum of what
    /// the operations reported.
    pub(crate) fn check(&self) {
        let mut used = self.used.clone();
        used.retain(|_, blocks| *blocks != 0);
        assert_eq!(used, count(&self.image));
        if has_gfs2_utils() {
            gfs2_utils::check(self.save().path());
        }
    }

    /// Lets `fsck.gfs2` repair a copy, and returns the result. Panics if it repairs nothing.
    pub(crate) fn repaired_by_fsck(&self) -> Self {
        let scratch = self.save();
        let output = gfs2_utils::fsck(scratch.path(), "-y");
        assert_eq!(
            output.status.code(),
            Some(1),
            "fsck.gfs2 mended nothing: {output:?}"
        );
        Self::load(scratch.path())
    }

    fn save(&self) -> NamedTempFile {
        let scratch = scratch_file();
        let mut file = File::create(scratch.path()).expect("a scratch file");
        let bytes = self.superblock.geometry.block_bytes() as u64;
        file.set_len(self.image.length() * bytes).expect("length");
        let mut run: Vec<u8> = Vec::new();
        let mut end = 0;
        for (number, block) in self.image.written() {
            if number != end {
                file.write_all(&run).expect("room for the volume");
                run.clear();
                file.seek(SeekFrom::Start(number * bytes)).expect("seek");
            }
            run.extend_from_slice(block);
            end = number + 1;
        }
        file.write_all(&run).expect("room for the volume");
        scratch
    }
}

fn count(image: &Image) -> BTreeMap<QuotaId, i64> {
    quota::count(image, &image.index, |corrupt| panic!("{corrupt}")).expect("inodes")
}
