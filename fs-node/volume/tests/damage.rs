//! Checks that inspecting a damaged volume terminates without a panic, in a bounded number of reads.
//!
//! A seed selects a recorded volume (a gfs2 image that Linux wrote), a directory in it to use as the root, and the
//! bytes to change in the metadata that `fs-node inspect` reads. `GLOCKWORK_SEED=7` or `GLOCKWORK_SEED=7..90` runs only
//! those seeds, and `GLOCKWORK_LONG=1` runs many more.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use fs_core::gfs2::disk::{BlockHeader, FileType, Geometry, SUPERBLOCK_OFFSET, Superblock};
use fs_core::gfs2::journal::{self, Journal, Replay};
use fs_core::gfs2::space::Index;
use fs_core::gfs2::{Block, Blocks, Corrupt, Error, System, directory, file, inode};
use glock_core::GlockName;
use glockwork_testing::effort::pick;
use glockwork_testing::recorded;
use glockwork_testing::seeds;
use glockwork_volume::inspect::{Inspect, InspectError, Part, View, Which};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{Rng, SeedableRng};

/// The volumes to damage. They have small blocks, which make high trees, or large ones, and clean or full journals.
const VOLUMES: [&str; 4] = [
    "c512_1801",
    "d_trunc_1024_1802",
    "c4096_1802",
    "d_jdata_512_1802_j2",
];

/// One inspection may make this many reads per block of the volume.
const READS_PER_BLOCK_MAX: u64 = 16;

/// A volume in memory, some of whose blocks were changed.
struct Damaged<'a> {
    image: &'a [u8],
    geometry: Geometry,
    index: Index,
    changed: BTreeMap<u64, Block>,
    reads: Cell<u64>,
    /// The blocks that were read.
    seen: RefCell<BTreeSet<u64>>,
}

impl<'a> Damaged<'a> {
    /// Wraps an image, with no damage yet.
    fn new(image: &'a [u8], superblock: &Superblock) -> Self {
        let mut volume = Self {
            image,
            geometry: superblock.geometry,
            index: Index::default(),
            changed: BTreeMap::new(),
            reads: Cell::new(0),
            seen: RefCell::default(),
        };
        volume.read_index(superblock);
        volume
    }

    /// Rereads the resource group index. If it is unreadable, uses an empty one, which accepts a pointer to any block.
    fn read_index(&mut self, superblock: &Superblock) {
        self.index = Index::default();
        let bytes = System::group_index(self, superblock).unwrap_or_default();
        self.index = Index::decode(&bytes, self.geometry, self.length()).unwrap_or_default();
    }

    fn length(&self) -> u64 {
        self.image.len() as u64 >> self.geometry.block_shift()
    }

    fn original(&self, number: u64) -> &'a [u8] {
        let at = (number as usize) << self.geometry.block_shift();
        &self.image[at..at + self.geometry.block_bytes()]
    }

    /// Returns the metadata blocks that were read since the last call.
    fn metadata(&self) -> Vec<u64> {
        let seen = std::mem::take(&mut *self.seen.borrow_mut()).into_iter();
        seen.filter(|&number| BlockHeader::decode(self.original(number)).is_some())
            .collect()
    }

    /// Damages block `number` at random. Any pointers that it writes lead to blocks in `known`.
    fn damage(&mut self, number: u64, known: &[u64], random: &mut SmallRng) {
        let mut block = match self.changed.get(&number) {
            Some(block) => block.to_vec(),
            None => self.original(number).to_vec(),
        };
        // Most fields are near the start of a block.
        let end = if random.random() { block.len() } else { 256 };
        match random.random_range(0..6) {
            0 => block[random.random_range(0..end)] ^= 1 << random.random_range(0..8),
            1 => block[random.random_range(0..end)] = random.random(),
            2 => {
                let at = random.random_range(0..end / 8) * 8;
                let pointer = *known.choose(random).expect("a block was read");
                block[at..at + 8].copy_from_slice(&pointer.to_be_bytes());
            }
            3 => {
                let at = random.random_range(0..end / 4) * 4;
                block[at..at + 4].fill(if random.random() { 0xff } else { 0 });
            }
            // Replace the whole block with another one.
            4 => block.copy_from_slice(self.original(*known.choose(random).expect("a block"))),
            _ => {
                let from = random.random_range(24..block.len() / 8 * 8) / 8 * 8;
                let pointer = known.choose(random).expect("a block").to_be_bytes();
                block[from..]
                    .chunks_exact_mut(8)
                    .for_each(|place| place.copy_from_slice(&pointer));
            }
        }
        self.changed.insert(number, block.into());
    }
}

impl Blocks for Damaged<'_> {
    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn contains(&self, number: u64) -> bool {
        let any = self.index.groups().is_empty();
        (any && number < self.length()) || self.index.group_of(number).is_some()
    }

    fn read(&self, number: u64, _under: GlockName) -> Result<Block, Error> {
        if number >= self.length() {
            return Err(Corrupt::pointer(number, number).into());
        }
        self.reads.set(self.reads.get() + 1);
        let most = READS_PER_BLOCK_MAX * self.length();
        assert!(
            self.reads.get() < most,
            "{most} reads, and the inspection has not ended"
        );
        self.seen.borrow_mut().insert(number);
        let changed = self.changed.get(&number).cloned();
        Ok(changed.unwrap_or_else(|| self.original(number).into()))
    }
}

fn view<'a>(volume: &'a Damaged<'_>, superblock: &'a Superblock) -> View<'a> {
    View {
        name: Path::new("damaged"),
        blocks: volume,
        length: volume.length(),
        superblock,
        index: &volume.index,
        replays: None,
    }
}

/// Inspects one part, and checks that the output is well-formed despite any damage.
fn inspect_part(volume: &Damaged<'_>, superblock: &Superblock, part: Option<&Part>, json: bool) {
    volume.reads.set(0);
    let mut out = Vec::new();
    let done = view(volume, superblock).show(part, json, &mut out);
    assert!(!matches!(done, Err(InspectError::Output(_))), "{done:?}");
    let text = String::from_utf8(out).expect("a text");
    if json && !text.is_empty() {
        let read: Result<serde_json::Value, _> = serde_json::from_str(&text);
        assert!(read.is_ok(), "{read:?} of {text}");
    }
}

/// A volume with its journals replayed in memory.
struct Replayed<'a> {
    volume: &'a Damaged<'a>,
    replays: Vec<Replay>,
}

impl<'a> Replayed<'a> {
    fn new(volume: &'a Damaged<'a>, superblock: &Superblock) -> Result<Self, Error> {
        let system = System::find(volume, superblock)?;
        let replays = system.journals.into_iter().map(|files| {
            let journal = Journal::find(volume, files)?;
            let head = journal::look(volume, &journal)?;
            journal::replay(volume, &journal, &head, volume.length())
        });
        let replays = replays.collect::<Result<_, Error>>()?;
        Ok(Self { volume, replays })
    }
}

impl Blocks for Replayed<'_> {
    fn geometry(&self) -> Geometry {
        self.volume.geometry
    }

    fn contains(&self, number: u64) -> bool {
        self.volume.contains(number)
    }

    fn read(&self, number: u64, under: GlockName) -> Result<Block, Error> {
        for replay in self.replays.iter().rev() {
            if let Some(block) = replay.read(self.volume, number)? {
                return Ok(block);
            }
        }
        self.volume.read(number, under)
    }
}

/// Replays the journals in memory, and inspects the result.
fn replay(volume: &Damaged<'_>, superblock: &Superblock) {
    volume.reads.set(0);
    let Ok(replayed) = Replayed::new(volume, superblock) else {
        return;
    };
    for replay in &replayed.replays {
        for number in replay.blocks() {
            let _ = replay.read(volume, number);
        }
    }
    volume.reads.set(0);
    let view = View {
        blocks: &replayed,
        ..view(volume, superblock)
    };
    let _ = view.show(
        Some(&Part::Tree { no_content: true }),
        false,
        &mut io::sink(),
    );
}

/// Lists the inode numbers of a volume's directories.
fn directories(volume: &Damaged<'_>, superblock: &Superblock) -> Vec<u64> {
    let mut found = vec![superblock.root.address];
    let mut at = 0;
    while let Some(&number) = found.get(at) {
        at += 1;
        let directory = inode(volume, number).expect("a directory");
        let names = directory::list(volume, &directory)
            .expect("names")
            .into_iter();
        let names = names.filter(|name| !matches!(&name.name[..], b"." | b".."));
        let below = names.filter(|name| name.found.kind == FileType::Directory);
        found.extend(below.map(|name| name.found.inum.address));
    }
    found
}

struct Recorded {
    image: Vec<u8>,
    superblock: Superblock,
    directories: Vec<u64>,
}

impl Recorded {
    fn new(name: &str) -> Self {
        let image = recorded::image(name);
        let superblock = Superblock::decode(&image[SUPERBLOCK_OFFSET as usize..]);
        let superblock = superblock.expect("a superblock");
        let directories = directories(&Damaged::new(&image, &superblock), &superblock);
        Self {
            image,
            superblock,
            directories,
        }
    }

    fn run(&self, seed: u64) {
        let random = &mut SmallRng::seed_from_u64(seed);
        let mut superblock = self.superblock.clone();
        let mut volume = Damaged::new(&self.image, &superblock);
        superblock.root.address = *self.directories.choose(random).expect("a root");
        let json = random.random();
        // Inspect the journals and resource groups only for some seeds: they take many reads, and rarely differ.
        let mut parts = vec![Some(Part::Tree { no_content: true })];
        let kind = random.random_range(0..16);
        match kind {
            0 => parts.extend([Some(Part::Journals), None]),
            1..4 => parts.push(Some(Part::Rgrps)),
            _ => {}
        }
        // Inspect the intact volume first, to learn which blocks are read. Only those are worth damaging.
        volume.metadata();
        let inspect_all = |volume: &Damaged<'_>| {
            for part in &parts {
                inspect_part(volume, &superblock, part.as_ref(), json);
            }
        };
        inspect_all(&volume);
        let known = volume.metadata();
        for _ in 0..random.random_range(1..6) {
            let number = *known.choose(random).expect("a block was read");
            volume.damage(number, &known, random);
        }
        volume.read_index(&superblock);
        inspect_all(&volume);
        if kind == 0 {
            replay(&volume, &superblock);
        }
        for number in known.into_iter().choose_multiple(random, 3) {
            let inode = Which::Number(number);
            for part in [
                Part::Inode {
                    inode: inode.clone(),
                },
                Part::Extents { inode },
            ] {
                inspect_part(&volume, &superblock, Some(&part), json);
            }
            read(&volume, number, random);
        }
    }
}

/// Reads an inode as a node would: lists it, looks up a name, and reads its data.
fn read(volume: &Damaged<'_>, number: u64, random: &mut SmallRng) {
    volume.reads.set(0);
    let Ok(inode) = inode(volume, number) else {
        return;
    };
    let _ = directory::list(volume, &inode);
    let _ = directory::look_up(volume, &inode, b"sym");
    let mut bytes = vec![0; random.random_range(0..20_000)];
    for offset in [
        0,
        inode.size / 2,
        inode.size.saturating_sub(10),
        random.random(),
    ] {
        let _ = file::read(volume, &inode, offset, &mut bytes);
    }
}

fn seeds() -> Range<u64> {
    let count = pick(60, 300, 20_000);
    seeds::given().unwrap_or(0..count)
}

#[test]
fn inspecting_a_damaged_volume_terminates() {
    let volumes = VOLUMES.map(Recorded::new);
    for seed in seeds() {
        let volume = &volumes[seed as usize % volumes.len()];
        let done = catch_unwind(AssertUnwindSafe(|| volume.run(seed)));
        assert!(
            done.is_ok(),
            "again: GLOCKWORK_SEED={seed} cargo test -p glockwork-volume --test checks damage::"
        );
    }
}

/// Runs the whole command on a damaged image file, so that the superblock is covered too.
#[test]
fn inspecting_a_damaged_image_file_terminates() {
    let volume = Recorded::new("d_tiny_4096_1802");
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("image");
    recorded::write(&volume.image, &path);
    let file = File::options().write(true).open(&path).expect("the file");
    let seeds = seeds();
    for seed in seeds.start..seeds.start + (seeds.end - seeds.start).div_ceil(25) {
        let random = &mut SmallRng::seed_from_u64(seed);
        let mut damaged = Damaged::new(&volume.image, &volume.superblock);
        let _ = Replayed::new(&damaged, &volume.superblock).expect("journals");
        let mut known = damaged.metadata();
        known.push(SUPERBLOCK_OFFSET >> damaged.geometry.block_shift());
        for _ in 0..random.random_range(1..6) {
            damaged.damage(*known.choose(random).expect("a block"), &known, random);
        }
        let bytes = damaged.geometry.block_bytes() as u64;
        for (&number, block) in &damaged.changed {
            file.write_all_at(block, number * bytes).expect("a block");
        }
        for part in [None, Some(Part::Tree { no_content: true })] {
            let (image, json) = (path.clone(), random.random());
            println!("seed {seed}: {part:?}");
            let _ = Inspect { image, json, part }.run(&mut io::sink());
        }
        for &number in damaged.changed.keys() {
            let block = damaged.original(number);
            file.write_all_at(block, number * bytes).expect("a block");
        }
    }
}
