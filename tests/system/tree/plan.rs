//! Plans a random directory tree, which a test writes through one filesystem node and verifies on others: directories,
//! files with names of every kind and sizes of every magnitude, and their contents.

use std::collections::BTreeSet;

use fs_node::gfs2::limits::NAME_BYTES_MAX;
use tests::sim::Random;

/// The maximum size of a file.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Files for each directory, on average. They are not spread evenly: some have hundreds.
const FILES_PER_DIRECTORY: u64 = 25;
/// A file's size is at most this multiple of the remaining bytes per remaining file. A log-uniform size averages only
/// about its maximum divided by the maximum's logarithm, so this keeps large files coming until the end.
const SHARE: u64 = 32;

/// A directory: the index of its parent in the plan, and its name.
pub(crate) struct Directory {
    pub(crate) parent: usize,
    pub(crate) name: Vec<u8>,
}

/// A file: the index of its directory in the plan, its name and its size.
pub(crate) struct File {
    pub(crate) parent: usize,
    pub(crate) name: Vec<u8>,
    pub(crate) bytes: u64,
}

/// The tree. The first directory is the root.
pub(crate) struct Plan {
    pub(crate) directories: Vec<Directory>,
    pub(crate) files: Vec<File>,
}

impl Plan {
    /// Plans `files` files with about `bytes` in total. One has the maximum size, and one is empty.
    pub(crate) fn new(seed: u64, files: u64, bytes: u64) -> Self {
        let mut random = Random::new(seed);
        let mut taken = BTreeSet::new();
        let root = Directory {
            parent: 0,
            name: Vec::new(),
        };
        let mut directories = vec![root];
        for _ in 0..files / FILES_PER_DIRECTORY {
            let parent = random.below(directories.len() as u64) as usize;
            let name = new_name(&mut random, &mut taken, parent);
            directories.push(Directory { parent, name });
        }
        let mut left = bytes;
        let files = (0..files).map(|nth| {
            // Take the smaller of two indexes, so that the first directories get more files.
            let [one, other] = [(); 2].map(|()| random.below(directories.len() as u64) as usize);
            let parent = one.min(other);
            let bytes = match nth {
                0 => FILE_BYTES_MAX,
                1 => 0,
                _ => log_uniform(&mut random, SHARE * (left / (files - nth))).min(left),
            };
            left -= bytes;
            File {
                parent,
                name: new_name(&mut random, &mut taken, parent),
                bytes,
            }
        });
        let files = files.collect();
        Self { directories, files }
    }

    /// Returns a directory's path, with a slash before each name.
    pub(crate) fn path(&self, mut directory: usize) -> Vec<u8> {
        let mut path = Vec::new();
        while directory != 0 {
            let Directory { parent, name } = &self.directories[directory];
            path.splice(0..0, [b"/", &name[..]].concat());
            directory = *parent;
        }
        path
    }
}

/// Returns a number from 0 to `most`, with all orders of magnitude equally likely.
fn log_uniform(random: &mut Random, most: u64) -> u64 {
    let most = most.min(FILE_BYTES_MAX);
    let part = random.below(1 << 32) as f64 / (1_u64 << 32) as f64;
    (((most + 1) as f64).powf(part) as u64 - 1).min(most)
}

fn new_name(random: &mut Random, taken: &mut BTreeSet<(usize, Vec<u8>)>, parent: usize) -> Vec<u8> {
    loop {
        let name = name(random);
        if taken.insert((parent, name.clone())) {
            return name;
        }
    }
}

/// Returns a random valid name: 1 to 255 bytes, of any value except zero and the slash.
fn name(random: &mut Random) -> Vec<u8> {
    let number = random.below(1_000_000);
    match random.below(10) {
        0 => {
            let len = random.between(1, NAME_BYTES_MAX as u64);
            let bytes = (0..len).map(|_| random.between(1, 255) as u8);
            let bytes: Vec<u8> = bytes
                .map(|byte| if byte == b'/' { b'!' } else { byte })
                .collect();
            match &bytes[..] {
                b"." | b".." => b"...".to_vec(),
                _ => bytes,
            }
        }
        1 => format!("{number:0>NAME_BYTES_MAX$}").into_bytes(),
        2 => format!("-rf * \"{number}\" $(x) \\\n").into_bytes(),
        3 => format!(".{number}").into_bytes(),
        4 => format!("Übermäßig 長い名前 {number} 🗄").into_bytes(),
        5 => format!(" {number} ").into_bytes(),
        6 => format!("{}", number % 100).into_bytes(),
        _ => format!("file-{number}.txt").into_bytes(),
    }
}

/// The content repeats after this many bytes. It is a prime, so that repetitions are not aligned to blocks.
const PERIOD: usize = 1_048_573;

/// The bytes per read or write.
pub(crate) const STEP: usize = 512 << 10;

/// Random bytes for the files' contents. Each byte depends on its file and offset, so that a misplaced block is
/// detected.
pub(crate) struct Content {
    bytes: Vec<u8>,
}

impl Content {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let words = (0..(PERIOD + STEP).div_ceil(8)).map(|_| random.draw());
        let mut bytes: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        bytes.copy_within(..STEP, PERIOD);
        Self { bytes }
    }

    /// Returns `len` bytes, at most [`STEP`], of file `number` from `offset`.
    pub(crate) fn of(&self, number: usize, offset: u64, len: usize) -> &[u8] {
        let start = (number * 7919 + offset as usize) % PERIOD;
        &self.bytes[start..start + len]
    }
}
