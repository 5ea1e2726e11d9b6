//! The bodies of the fuzz targets, and inputs for a bounded run under `cargo test`.
//!
//! | file | target |
//! |---|---|
//! | `frames.rs` | bytes as frames of a client and of a server |
//! | `operations.rs` | bytes as operations on the lock table |
//!
//! The targets themselves are in `tests/fuzz`, a workspace of its own that needs `cargo fuzz`.

pub mod frames;
pub mod operations;

use std::{fs, io};

use glockwork_sim::Random;
use glockwork_testing::repository;

/// The maximum length of a random input. Longer ones are slow and find nothing new.
const INPUT_BYTES_MAX: u64 = 600;

/// Reads a target's inputs from the repository, sorted by file name.
pub fn corpus(target: &str) -> io::Result<Vec<Vec<u8>>> {
    let directory = repository("tests/fuzz/corpus").join(target);
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        paths.push(entry?.path());
    }
    paths.sort();
    paths.into_iter().map(fs::read).collect()
}

/// Generates a seed's input: a mutated entry of `corpus`, or random bytes.
#[must_use]
pub fn input(seed: u64, corpus: &[Vec<u8>]) -> Vec<u8> {
    let mut random = Random::new(seed);
    let kept = corpus.get(random.below(1 + corpus.len() as u64) as usize);
    let Some(kept) = kept.filter(|kept| !kept.is_empty()) else {
        let length = random.below(INPUT_BYTES_MAX);
        return (0..length).map(|_| random.below(256) as u8).collect();
    };
    let mut bytes = kept.clone();
    for _ in 0..=random.below(8) {
        let place = random.below(bytes.len() as u64) as usize;
        match random.below(4) {
            0 => bytes[place] ^= 1 << random.below(8),
            1 => bytes[place] = random.below(256) as u8,
            2 => bytes.insert(place, random.below(256) as u8),
            _ if bytes.len() > 1 => {
                bytes.remove(place);
            }
            _ => {}
        }
    }
    bytes
}
