//! Volumes for tests: `mkfs.gfs2` makes them, operations change them in memory, `fsck.gfs2` judges them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

use fs_core::gfs2::disk::{Dinode, SUPERBLOCK_OFFSET, StatfsChange, Superblock, Time};
use fs_core::gfs2::namespace::{self, Content, New};
use fs_core::gfs2::quota::{self, QuotaId};
use fs_core::gfs2::space::{Index, Space};
use fs_core::gfs2::{Error, Image, Need, Progress, System, Transaction};
use glockwork_testing::gfs2_utils;
use glockwork_testing::needs::has_gfs2_utils;

/// The moment at which a volume's first operation happens; each one after it is a second later.
const START_SECONDS: i64 = 1_700_000_000;

pub(crate) const BLOCK_SIZES: [u32; 4] = [512, 1024, 2048, 4096];

pub(crate) const FILE: New<'_> = New {
    content: Content::Regular,
    permissions: 0o644,
    uid: 1,
    gid: 2,
};

/// A volume in memory, whose numbers are kept as a node would.
#[derive(Clone)]
pub(crate) struct Volume {
    pub(crate) image: Image,
    pub(crate) superblock: Superblock,
    pub(crate) system: System,
    operations: i64,
    /// Blocks that the last operation had for the journal.
    pub(crate) last_size: usize,
    /// What users and groups have, from what each operation says that it changed.
    used: BTreeMap<QuotaId, i64>,
}

/// A file that is gone with this.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    pub(crate) fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("volume-{}-{count}.img", std::process::id());
        Self(Path::new(env!("CARGO_TARGET_TMPDIR")).join(name))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // It may never have been made.
        let _ = fs::remove_file(&self.0);
    }
}

impl Volume {
    /// An empty volume of 64 MiB, of the newest format; `None` where there are no gfs2-utils.
    pub(crate) fn make(block_bytes: u32) -> Option<Self> {
        Self::make_of(block_bytes, 64)
    }

    /// Makes a volume for each of [`BLOCK_SIZES`]; none where there are no gfs2-utils.
    pub(crate) fn of_each_size() -> impl Iterator<Item = (u32, Self)> {
        BLOCK_SIZES
            .into_iter()
            .map_while(|size| Some((size, Self::make(size)?)))
    }

    /// One of so many MiB, of which the journal takes 8.
    pub(crate) fn make_of(block_bytes: u32, mebibytes: u64) -> Option<Self> {
        static MADE: Mutex<BTreeMap<(u32, u64), Volume>> = Mutex::new(BTreeMap::new());
        if !has_gfs2_utils() {
            return None;
        }
        let mut made = MADE.lock().unwrap_or_else(PoisonError::into_inner);
        let volume = made.entry((block_bytes, mebibytes)).or_insert_with(|| {
            let scratch = Scratch::new();
            // Resource groups as small as they can be, so that there are some.
            let options = format!("-p lock_nolock -j 1 -J 8 -r 32 -b {block_bytes}");
            gfs2_utils::mkfs(&scratch.0, mebibytes, &options);
            Self::load(&scratch.0)
        });
        Some(volume.clone())
    }

    /// The volume in a plain file.
    pub(crate) fn load(path: &Path) -> Self {
        let mut file = File::open(path).expect("a volume");
        let length = file.metadata().expect("its length").len();
        let mut head = vec![0; 4096];
        file.seek(SeekFrom::Start(SUPERBLOCK_OFFSET)).expect("seek");
        file.read_exact(&mut head).expect("a superblock");
        let superblock = Superblock::decode(&head).expect("a superblock of gfs2");
        let geometry = superblock.geometry;
        let bytes = geometry.block_bytes();
        let mut image = Image::new(geometry, length / bytes as u64);
        file.seek(SeekFrom::Start(0)).expect("seek");
        let mut chunk = vec![0; 1 << 20];
        for first in (0..image.length()).step_by(chunk.len() / bytes) {
            let rest = (image.length() - first) as usize * bytes;
            let part = &mut chunk[..rest.min(1 << 20)];
            file.read_exact(part).expect("all of it");
            for (number, block) in (first..).zip(part.chunks_exact(bytes)) {
                if block.iter().any(|&byte| byte != 0) {
                    image.write(number, block.into());
                }
            }
        }
        let index = System::group_index(&image, &superblock).expect("its index");
        image.index = Index::decode(&index, geometry, image.length()).expect("a sound index");
        Self::new(image, superblock)
    }

    /// A volume that is in memory already.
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

    /// The places of all its resource groups.
    pub(crate) fn groups(&self) -> Vec<usize> {
        (0..self.image.index.groups().len()).collect()
    }

    /// A new inode of this name.
    pub(crate) fn create(&mut self, parent: u64, name: &[u8], new: &New<'_>) -> Dinode {
        let created = self.run(|tx| namespace::create(tx, parent, name, new));
        created.unwrap_or_else(|error| panic!("{name:?}: {error}"))
    }

    /// Frees what an inode has with the glock of one resource group at a time; how many steps that took.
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
        freed.expect("nothing else is left");
    }

    /// Goes on with what became of the volume elsewhere.
    pub(crate) fn replace(&mut self, image: Image) {
        self.used = count(&image);
        self.image = image;
    }

    /// Runs an operation with all resource groups at hand. If it is whole it is applied, and the volume's numbers are
    /// put into its master file at once.
    pub(crate) fn run<T>(
        &mut self,
        operation: impl FnOnce(&mut Transaction<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.run_holding(&self.groups(), operation)
    }

    /// As [`Self::run`], with the glocks of these resource groups only.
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

    /// Has `fsck.gfs2` look at it, which is to say nothing but how far it is. Nor have users and groups anything else
    /// than what operations gave them and took from them.
    pub(crate) fn check(&self) {
        let mut used = self.used.clone();
        used.retain(|_, blocks| *blocks != 0);
        assert_eq!(used, count(&self.image));
        gfs2_utils::check(&self.save().0);
    }

    /// Has `fsck.gfs2` mend it, and returns what it made of it.
    pub(crate) fn mended(&self) -> Self {
        let scratch = self.save();
        let output = gfs2_utils::fsck(&scratch.0, "-y");
        assert_eq!(
            output.status.code(),
            Some(1),
            "fsck.gfs2 mended nothing: {output:?}"
        );
        Self::load(&scratch.0)
    }

    fn save(&self) -> Scratch {
        let scratch = Scratch::new();
        let mut file = File::create(&scratch.0).expect("a scratch file");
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
