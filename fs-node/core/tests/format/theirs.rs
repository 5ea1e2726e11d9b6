//! Makes a reference volume with `mkfs.gfs2`, and translates its arguments into the options of our own mkfs, for
//! comparison.

use std::fs::File;
use std::os::unix::fs::FileExt;

use fs_core::gfs2::Block;
use fs_core::gfs2::disk::{Dinode, Geometry, SUPERBLOCK_OFFSET, Superblock, Time};
use fs_core::gfs2::format::{Options, Stripe};
use glockwork_testing::gfs2_utils;

use crate::volume::Scratch;

/// A volume in a temporary file, which is deleted on drop.
pub(crate) struct Theirs {
    file: File,
    pub(crate) scratch: Scratch,
    pub(crate) superblock: Superblock,
}

impl Theirs {
    /// Runs `mkfs.gfs2` with `arguments` on a file of `mib` MiB.
    pub(crate) fn make(mib: u64, arguments: &str) -> Self {
        let scratch = Scratch::new();
        gfs2_utils::mkfs(&scratch.0, mib, arguments);
        let file = File::open(&scratch.0).expect("a volume");
        let mut head = [0; Superblock::BYTES];
        file.read_exact_at(&mut head, SUPERBLOCK_OFFSET)
            .expect("a superblock");
        Self {
            file,
            scratch,
            superblock: Superblock::decode(&head).expect("a superblock"),
        }
    }

    pub(crate) fn read(&self, number: u64) -> Block {
        let geometry = self.superblock.geometry;
        let mut block = vec![0; geometry.block_bytes()];
        let offset = number << geometry.block_shift();
        let read = self.file.read_exact_at(&mut block, offset);
        read.expect("a block of the volume");
        block.into()
    }

    /// Returns the volume's creation time.
    pub(crate) fn made(&self) -> Time {
        let number = self.superblock.master.address;
        let master = Dinode::decode(&self.read(number), number);
        master.expect("a directory").changed
    }

    /// Translates `arguments` into our options, with the UUID and the creation time taken from this volume.
    pub(crate) fn options(&self, mib: u64, arguments: &str) -> Options {
        let mut options = Options::new(Geometry::new(4096).expect("a size"), 0, self.made());
        options.uuid = self.superblock.uuid;
        let words: Vec<&str> = arguments.split_whitespace().collect();
        for pair in words.chunks(2) {
            let number = || pair[1].parse::<u32>().expect("a number");
            match pair[0] {
                "-b" => options.geometry = Geometry::new(number()).expect("a size"),
                "-c" => options.quota_change_mib = number(),
                "-j" => options.journals = number(),
                "-J" => options.journal_mib = Some(number()),
                "-p" => options.lock_protocol = pair[1].into(),
                "-r" => options.group_mib = number(),
                "-t" => options.lock_table = pair[1].into(),
                "-o" => extended(&mut options, pair[1]),
                other => panic!("{other}"),
            }
        }
        options.blocks = mib << (20 - options.geometry.block_shift());
        options
    }
}

fn extended(options: &mut Options, list: &str) {
    let mut stripe = Stripe { unit: 0, width: 0 };
    for (key, value) in list.split(',').filter_map(|pair| pair.split_once('=')) {
        let number: u32 = value.parse().expect("a number");
        match key {
            "format" => options.format = number,
            "root_inherit_jdata" => options.journaled_data = number == 1,
            "sunit" => stripe.unit = number >> options.geometry.block_shift(),
            "swidth" => stripe.width = number >> options.geometry.block_shift(),
            other => panic!("{other}"),
        }
    }
    options.stripe = Some(stripe).filter(|stripe| stripe.unit > 0);
}
