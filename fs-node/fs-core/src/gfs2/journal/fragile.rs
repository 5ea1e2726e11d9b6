//! A simulated disk that loses power, for crash tests of the gfs2 journal.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::RefCell;

use glock_core::GlockName;

use super::Store;
use crate::gfs2::disk::Geometry;
use crate::gfs2::{Block, Blocks, Error, Image};

/// The number of bytes that a disk writes atomically.
const SECTOR: usize = 512;

/// An in-memory disk with a volatile write cache. At a power failure, a seed decides what happens to each write since
/// the last flush: it may be lost, reordered or torn.
#[derive(Clone, Debug)]
pub struct FragileDisk {
    state: RefCell<State>,
}

#[derive(Clone, Debug)]
struct State {
    /// The contents that reads see.
    visible: Image,
    /// The contents that are certain to survive a power failure.
    durable: Image,
    /// The writes since the last flush.
    written: Vec<(u64, Block)>,
    /// The number of writes and flushes until the power failure, if one is scheduled.
    steps_left: Option<u64>,
}

impl FragileDisk {
    /// Creates a disk that holds `image`.
    #[must_use]
    pub fn new(image: Image) -> Self {
        let state = State {
            visible: image.clone(),
            durable: image,
            written: Vec::new(),
            steps_left: None,
        };
        Self {
            state: RefCell::new(state),
        }
    }

    /// Schedules a power failure after `steps` more writes and flushes. Later writes and flushes fail with
    /// [`Error::Io`].
    pub fn cut_after(&self, steps: u64) {
        self.state.borrow_mut().steps_left = Some(steps);
    }

    /// Returns the contents that reads see, including unflushed writes.
    #[must_use]
    pub fn image(&self) -> Image {
        self.state.borrow().visible.clone()
    }

    /// Simulates another node's write, which is durable at once.
    pub fn write_elsewhere(&self, number: u64, block: Block) {
        let mut state = self.state.borrow_mut();
        state.visible.write(number, Arc::clone(&block));
        state.durable.write(number, block);
    }

    /// Returns the contents after a power failure. `seed` decides which unflushed writes survive.
    #[must_use]
    pub fn after_cut(&self, seed: u64) -> Image {
        let state = self.state.borrow();
        let mut image = state.durable.clone();
        let mut random = Random(seed);
        // Each write survives with a chance of `odds` in 8, so some crashes lose all writes and some lose none.
        let odds = random.below(9);
        let mut written = state.written.clone();
        while !written.is_empty() {
            // The disk's cache reorders writes, so an earlier write may overwrite a later write.
            let any = random.below(written.len() as u64) as usize;
            let next = if random.below(4) == 0 { any } else { 0 };
            let (number, block) = written.remove(next);
            if random.below(8) >= odds {
                continue;
            }
            let is_torn = random.below(8) == 0;
            let place = image.edit(number).chunks_mut(SECTOR);
            for (place, sector) in place.zip(block.chunks(SECTOR)) {
                if !is_torn || random.below(2) == 0 {
                    place.copy_from_slice(sector);
                }
            }
        }
        image
    }

    fn step(&self, block: u64) -> Result<core::cell::RefMut<'_, State>, Error> {
        let mut state = self.state.borrow_mut();
        if state.steps_left == Some(0) {
            return Err(Error::Io { block });
        }
        state.steps_left = state.steps_left.map(|steps| steps - 1);
        Ok(state)
    }
}

impl Blocks for FragileDisk {
    fn geometry(&self) -> Geometry {
        self.state.borrow().visible.geometry()
    }

    fn contains(&self, number: u64) -> bool {
        self.state.borrow().visible.contains(number)
    }

    fn read(&self, number: u64, under: GlockName) -> Result<Block, Error> {
        self.state.borrow().visible.read(number, under)
    }
}

impl Store for FragileDisk {
    type Error = Error;

    fn error(&self, source: Error) -> Error {
        source
    }

    fn write(&self, number: u64, block: Block) -> Result<(), Error> {
        let mut state = self.step(number)?;
        state.visible.write(number, Arc::clone(&block));
        state.written.push((number, block));
        Ok(())
    }

    fn flush(&self) -> Result<(), Error> {
        let mut state = self.step(0)?;
        for (number, block) in core::mem::take(&mut state.written) {
            state.durable.write(number, block);
        }
        Ok(())
    }
}

/// A deterministic random number generator: `splitmix64`.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }
}
