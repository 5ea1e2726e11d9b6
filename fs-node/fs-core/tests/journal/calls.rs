//! Crash test of the journal. A node creates, writes, renames and removes files on a gfs2 volume, and loses power.
//!
//! After the replay, the volume must pass `fsck.gfs2`, and every name that was durable and not changed since must have
//! the same inode and data. If `fsck.gfs2` replays the journal instead, the result must be the same.

use std::collections::BTreeMap;

use fs_core::gfs2::disk::{BlockState, FileType, LogFlags, StatfsChange};
use fs_core::gfs2::journal::log::{Full, Which};
use fs_core::gfs2::journal::{self, FragileDisk, Journal, Log};
use fs_core::gfs2::namespace::{self, Content, Dentry, New, RenameMode};
use fs_core::gfs2::space::{Bitmap, Space};
use fs_core::gfs2::{Blocks, Error, Image, Progress, Transaction, directory, file, inode};
use glock_core::GlockName;
use glockwork_testing::needs::has_gfs2_utils;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::node::{NOW, View, repair, trim, write_back};
use crate::volume::Volume;

/// The maximum file size. It is large enough that some files need a tree of pointers.
const BYTES_MAX: usize = 300_000;

/// Maps names in the root directory to their inode number and data, or to `None` if they do not exist.
type Names = BTreeMap<Vec<u8>, Option<(u64, Vec<u8>)>>;

struct Node<'a> {
    volume: &'a Volume,
    random: SmallRng,
    disk: FragileDisk,
    log: Log,
    /// The names as of the last durable flush, without those that were touched since.
    durable: Names,
    touched: Names,
}

/// Runs one seed.
pub(crate) fn run(seed: u64) {
    let mut random = SmallRng::seed_from_u64(seed);
    let size = [512, 1024, 2048, 4096][random.random_range(0..4)];
    let mut volume = Volume::make(size);
    let journal = Journal::find(&volume.image, volume.system.journals[0]).expect("a journal");
    let mut names = Names::new();
    for _ in 0..2 {
        let head = journal::look(&volume.image, &journal).expect("a header");
        let mut node = Node {
            volume: &volume,
            log: Log::new(journal.clone(), &head, StatfsChange::default()),
            disk: FragileDisk::new(volume.image.clone()),
            durable: names,
            touched: Names::new(),
            random,
        };
        node.disk.cut_after(node.random.random_range(0..5000));
        let error = (0..600).find_map(|_| node.step().err());
        assert!(matches!(error, None | Some(Error::Io { .. })), "{error:?}");
        let image = node.disk.after_cut(node.random.random());
        (names, random) = (node.durable, node.random);
        let repaired = repair(image.clone(), &journal, volume.system.statfs, &mut random);
        volume.replace(repaired);
        if random.random_bool(0.3) && has_gfs2_utils() {
            let mut theirs = volume.clone();
            theirs.image = image;
            compare(&volume, &theirs, &journal);
        }
        free_unlinked(&mut volume);
        volume.check();
        for (name, wanted) in &names {
            let found = look_up(&volume.image, volume.root(), name);
            assert!(
                found.as_ref() == Ok(wanted),
                "{name:?} has another inode or other data"
            );
        }
    }
}

/// Returns the inode number and the data that a name refers to.
fn look_up(blocks: &dyn Blocks, parent: u64, name: &[u8]) -> Result<Option<(u64, Vec<u8>)>, Error> {
    let Some(found) = directory::look_up(blocks, &inode(blocks, parent)?, name)? else {
        return Ok(None);
    };
    let number = found.inum.address;
    let data = match found.kind {
        FileType::Regular => file::read_all(blocks, &inode(blocks, number)?, BYTES_MAX)?,
        _ => Vec::new(),
    };
    Ok(Some((number, data)))
}

impl Node<'_> {
    fn step(&mut self) -> Result<(), Error> {
        match self.random.random_range(0..20) {
            0 => self.flush(),
            1 => write_back(&mut self.log, &self.disk, Which::Oldest(20)),
            2 => write_back(&mut self.log, &self.disk, Which::All),
            _ => self.call(),
        }
    }

    fn flush(&mut self) -> Result<(), Error> {
        if let Some(flush) = self.log.begin_flush(NOW, LogFlags::NORMAL) {
            if self.random.random_bool(0.1) {
                // Cut the power around the write of the header, when the order of writes matters most.
                let steps = (flush.ordered.len() + flush.blocks.len()) as u64;
                self.disk.cut_after(steps + self.random.random_range(1..3));
            }
            flush.write(&self.disk)?;
            self.log.flushed(flush);
            self.durable.append(&mut self.touched);
        }
        Ok(())
    }

    /// Runs a random system call in the root directory. It picks from few names, so that they often exist already.
    fn call(&mut self) -> Result<(), Error> {
        let root = self.volume.root();
        let names = [(); 2].map(|()| {
            let number = self.random.random_range(0..100);
            format!("{number:0>length$}", length = number % 90 + 3).into_bytes()
        });
        let [name, other] = [&names[0][..], &names[1][..]];
        let view = View(&self.log, &self.disk);
        let [old, new] = [name, other].map(|name| look_up(&view, root, name));
        let (old, new) = (old?, new?);
        let data: Vec<u8> = match self.random.random_range(0..2) {
            0 => (0..self.random.random_range(1..500))
                .map(|_| self.random.random())
                .collect(),
            _ => vec![self.random.random(); self.random.random_range(1..60_000)],
        };
        let contents = [Content::Regular, Content::Directory, Content::Link(other)];
        let content = contents[self.random.random_range(0..3)];
        let kind = self.random.random_range(0..7);
        let dentry = |name, found: &Option<(u64, Vec<u8>)>| Dentry {
            directory: root,
            name,
            inode: found.as_ref().map(|(number, _)| *number),
        };
        let (from, to) = (dentry(name, &old), dentry(other, &new));
        let done = self.change(|tx| match (from.inode, kind) {
            (None, _) => namespace::create(tx, root, name, &new_inode(content)).map(drop),
            (Some(number), 0) => namespace::link(tx, number, root, other),
            (Some(_), 1) => namespace::rename(tx, &from, &to, RenameMode::Replace).map(drop),
            (Some(number), 2..4) => append(tx, number, &data),
            (Some(_), 6) => {
                namespace::rename_with_whiteout(tx, &from, &to, RenameMode::Replace, (0, 0))
                    .map(drop)
            }
            (Some(_), _) => match namespace::unlink(tx, &from) {
                Err(Error::IsDirectory) => namespace::remove_directory(tx, &from).map(drop),
                unlinked => unlinked.map(drop),
            },
        });
        match done {
            Err(error @ (Error::Io { .. } | Error::Corrupt(_) | Error::Needs(_))) => Err(error),
            // Other errors, such as an existing name, are expected and change nothing.
            _ => self.touch(&[from, to]),
        }
    }

    /// Records that these names, and other links to the same inodes, may have changed since the last durable flush.
    fn touch(&mut self, dentries: &[Dentry<'_>]) -> Result<(), Error> {
        let view = View(&self.log, &self.disk);
        for dentry in dentries {
            let now = look_up(&view, dentry.directory, dentry.name)?;
            let number = now.as_ref().map(|(number, _)| *number);
            self.touched.insert(dentry.name.to_vec(), now.clone());
            let is_link = |found: &Option<(u64, Vec<u8>)>| {
                number.is_some() && found.as_ref().map(|(number, _)| *number) == number
            };
            let durable = self.durable.iter().filter(|(_, found)| is_link(found));
            let others: Vec<Vec<u8>> = durable.map(|(name, _)| name.clone()).collect();
            for name in others {
                self.durable.remove(&name);
                self.touched.entry(name).or_insert_with(|| now.clone());
            }
            for found in self.touched.values_mut().filter(|found| is_link(found)) {
                found.clone_from(&now);
            }
            self.durable.remove(dentry.name);
        }
        Ok(())
    }

    /// Runs an operation, and makes room for it in the journal if there is none.
    fn change(
        &mut self,
        operation: impl FnOnce(&mut Transaction<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let view = View(&self.log, &self.disk);
        let space = Space {
            index: &self.volume.image.index,
            held: &self.volume.groups(),
            is_pending: &|number| self.log.is_pending(number),
        };
        let mut transaction = Transaction::new(&view, space, NOW);
        operation(&mut transaction)?;
        let changes = transaction.finish();
        if self.log.add(changes.clone()) == Err(Full) {
            self.flush()?;
            write_back(&mut self.log, &self.disk, Which::All)?;
            trim(&mut self.log, &self.disk)?;
            self.log.add(changes).expect("there is room");
        }
        Ok(())
    }
}

fn new_inode(content: Content<'_>) -> New<'_> {
    New {
        content,
        permissions: 0o700,
        uid: 0,
        gid: 0,
    }
}

/// Appends to a file, as much as fits into one transaction.
fn append(tx: &mut Transaction<'_>, number: u64, data: &[u8]) -> Result<(), Error> {
    let mut dinode = inode(tx, number)?;
    if dinode.file_type() != Some(FileType::Regular) {
        return Err(Error::Invalid);
    }
    let end = dinode.size;
    let room = BYTES_MAX - end as usize;
    file::write(tx, &mut dinode, end, &data[..data.len().min(room)]).map(drop)
}

/// Frees the unlinked inodes, as a node that mounts the volume does after the replay.
fn free_unlinked(volume: &mut Volume) {
    for number in unlinked(volume) {
        let mut dinode = inode(&volume.image, number).expect("an inode");
        let is_directory = dinode.is_directory();
        while let Progress::More = volume
            .run(|tx| match is_directory {
                true => directory::release(tx, &mut dinode),
                false => file::release(tx, &mut dinode),
            })
            .expect("an inode that can be freed")
        {}
        volume.free_dinode(number);
    }
}

/// Lists the inodes that the bitmap marks as unlinked.
fn unlinked(volume: &Volume) -> Vec<u64> {
    let image = &volume.image;
    let numbers = 0..image.length();
    let is_unlinked = |&number: &u64| state(image, number) == Some(BlockState::Unlinked);
    numbers.filter(is_unlinked).collect()
}

/// Returns a block's state in the bitmap, or `None` if it is in no resource group.
fn state(image: &Image, number: u64) -> Option<BlockState> {
    let at = image.index.group_of(number)?;
    let group = image.index.groups()[at];
    let offset = (number - group.data_start) as u32;
    let part = Bitmap::new(group, image.geometry()).part_of(offset);
    let bits = image.read(part.block, image.index.glock(at));
    Some(part.state(&bits.expect("a bitmap"), offset))
}

/// Lets `fsck.gfs2` replay the journal of `theirs`, and compares every block in use with `ours`. Skips the journal, and
/// the statfs files, which `fsck.gfs2` recounts.
fn compare(ours: &Volume, theirs: &Volume, journal: &Journal) {
    let head = journal::look(&theirs.image, journal).expect("a header");
    if head.is_clean() {
        return;
    }
    let theirs = theirs.repaired_by_fsck();
    for number in 0..ours.image.length() {
        let is_statfs = [ours.system.statfs, journal.files.statfs].contains(&number);
        let is_used = matches!(
            state(&ours.image, number),
            Some(BlockState::Used | BlockState::Dinode)
        );
        if is_used && !is_statfs && !journal.has(number) {
            let under = GlockName::inode(number);
            let [our, their] = [ours, &theirs].map(|one| one.image.read(number, under));
            assert!(our == their, "block {number} is not as fsck.gfs2 has it");
        }
    }
}
