//! Replays a volume's journals in memory, without writing to it.

use std::collections::BTreeMap;

use fs_core::gfs2::disk::{Geometry, Superblock};
use fs_core::gfs2::journal;
use fs_core::gfs2::space::Index;
use fs_core::gfs2::{Block, Blocks, Error, System};
use glock_core::GlockName;

use super::{now, plan_replays, publish};
use crate::{Device, VolumeError};

/// A volume with its journals' blocks laid over it. It reads as it would after a kernel has mounted it.
#[derive(Debug)]
pub struct Overlay {
    device: Device,
    system: System,
    index: Index,
    replays: Vec<journal::Replay>,
    /// The blocks of the statfs files, with each node's changes added to the volume's totals.
    numbers: BTreeMap<u64, Block>,
}

impl Overlay {
    /// Creates the overlay for a device from [`Device::find`]. The journals' block copies are read only on demand.
    pub fn new(device: Device) -> Result<Self, VolumeError> {
        let error = |source| device.error(source);
        let system = System::find(&device, device.superblock()).map_err(error)?;
        let replays = plan_replays(&device, &system).map_err(error)?;
        let mut overlay = Self {
            device,
            system,
            index: Index::default(),
            replays,
            numbers: BTreeMap::new(),
        };
        let error = |source| overlay.device.error(source);
        // Find the system files again through the overlay: the replay may add a journal or grow the volume.
        let system = System::find(&overlay, overlay.superblock()).map_err(error)?;
        let changes = publish(&overlay, &system, now()).map_err(error)?;
        let index = System::group_index(&overlay, overlay.superblock()).map_err(error)?;
        let index = overlay.device.decode_index(&index)?;
        let changed = changes.blocks.into_iter();
        overlay.numbers = changed
            .map(|(number, changed)| (number, changed.block))
            .collect();
        overlay.system = system;
        overlay.index = index;
        Ok(overlay)
    }

    /// Returns the underlying device.
    #[must_use]
    pub const fn device(&self) -> &Device {
        &self.device
    }

    #[must_use]
    pub const fn superblock(&self) -> &Superblock {
        self.device.superblock()
    }

    /// Returns the system files after the replay.
    #[must_use]
    pub const fn system(&self) -> &System {
        &self.system
    }

    /// Returns the resource group index after the replay.
    #[must_use]
    pub const fn index(&self) -> &Index {
        &self.index
    }

    /// Returns each journal's replay plan, by journal number. A clean journal's plan is empty.
    #[must_use]
    pub fn replays(&self) -> &[journal::Replay] {
        &self.replays
    }
}

impl Blocks for Overlay {
    fn geometry(&self) -> Geometry {
        self.device.geometry()
    }

    fn contains(&self, number: u64) -> bool {
        let any = self.index.groups().is_empty();
        (any && number < self.device.length()) || self.index.group_of(number).is_some()
    }

    fn read(&self, number: u64, under: GlockName) -> Result<Block, Error> {
        if let Some(block) = self.numbers.get(&number) {
            return Ok(Block::clone(block));
        }
        // A real replay goes through the journals in order, so the last journal's copy wins.
        for replay in self.replays.iter().rev() {
            if let Some(block) = replay.read(&self.device, number)? {
                return Ok(block);
            }
        }
        self.device.read(number, under)
    }
}
