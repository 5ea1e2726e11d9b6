//! The model of files with which the durability tests decide what a crash may leave behind.
//!
//! Each sector of a file is filled with a *stamp*, a number that no other sector has ever had. So a wrong sector shows
//! which write it came from. A hole has the stamp 0.
//!
//! A *slot* is a pair of file names, with the expected contents under each name. A file is renamed only to the other
//! name of its slot, so each slot can be checked independently. A parameter `name` is 0 or 1, and selects one of the
//! two names.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Mutex;

pub(super) const SECTOR_BYTES: usize = 512;
/// The sectors of the largest block.
pub(super) const BLOCK_SECTORS: usize = 8;
/// The stamp of a sector that is cut short or has several stamps.
pub(super) const GARBAGE: u64 = u64::MAX;

pub(super) const DIRECTORIES: usize = 3;
/// Enough for the directories to outgrow their inodes.
pub(super) const SLOTS: usize = 240;

/// The stamps of the files under a slot's two names.
pub(super) type State = [Option<Vec<u64>>; 2];

/// Two file names and their expected contents. Any node may change them, but only one writer at a time.
pub(super) struct Slot {
    pub(super) names: [PathBuf; 2],
    pub(super) acknowledged: State,
    /// The intended state of a call that failed. The call may have taken effect, and a write may have done so in part.
    pub(super) attempted: Option<State>,
    /// Whether that call stored into a mapping, and so may have changed a part of a sector.
    pub(super) has_stored: bool,
}

pub(super) fn bytes(stamps: Range<u64>) -> Vec<u8> {
    let sector = |stamp: u64| stamp.to_le_bytes().repeat(SECTOR_BYTES / 8);
    stamps.map(sector).collect::<Vec<_>>().concat()
}

pub(super) fn stamps_of(bytes: &[u8]) -> Vec<u64> {
    let stamp = |sector: &[u8]| match sector.first_chunk() {
        Some(first) if sector == first.repeat(SECTOR_BYTES / 8) => u64::from_le_bytes(*first),
        _ => GARBAGE,
    };
    bytes.chunks(SECTOR_BYTES).map(stamp).collect()
}

impl Slot {
    pub(super) fn new(names: [String; 2]) -> Mutex<Self> {
        Mutex::new(Self {
            names: names.map(PathBuf::from),
            acknowledged: [None, None],
            attempted: None,
            has_stored: false,
        })
    }

    /// Returns the slots in the directories that all nodes share.
    pub(super) fn shared() -> Vec<Mutex<Self>> {
        let names = |slot: usize| {
            let directory = |name: usize| (slot + name * (slot / DIRECTORIES)) % DIRECTORIES;
            [0, 1].map(|name| format!("shared{}/slot{slot}.{name}", directory(name)))
        };
        (0..SLOTS).map(names).map(Self::new).collect()
    }

    /// Returns whether the volume may have this state: the acknowledged one, or after a failed call also the attempted
    /// one, or a mix of the two in one file.
    fn allows(&self, found: &State) -> bool {
        let (before, Some(after)) = (&self.acknowledged, &self.attempted) else {
            return *found == self.acknowledged;
        };
        // A write changes one name only, and sector by sector.
        let is_torn = |name: usize| {
            let (Some(file), Some(new)) = (&found[name], &after[name]) else {
                return false;
            };
            let old = before[name].as_deref().unwrap_or_default();
            // A truncation zeroes the rest of its last block before its commit.
            let cut = new.len()..new.len().next_multiple_of(BLOCK_SECTORS).min(old.len());
            let is_known = |(at, stamp)| {
                [old.get(at), new.get(at)].contains(&Some(stamp))
                    || *stamp == 0 && cut.contains(&at)
                    || *stamp == GARBAGE && self.has_stored && old.get(at) != new.get(at)
            };
            [&found[1 - name], &after[1 - name]] == [&before[1 - name]; 2]
                && file.len() >= old.len()
                && file.iter().enumerate().all(is_known)
        };
        found == before || found == after || is_torn(0) || is_torn(1)
    }

    /// Makes the state that was found the expected one, and describes it if the volume must not have it.
    pub(super) fn accept(&mut self, found: State) -> Result<(), String> {
        let finding = (!self.allows(&found)).then(|| {
            format!(
                "{:?} have the stamps {found:?}; acknowledged: {:?}; attempted: {:?}",
                self.names, self.acknowledged, self.attempted
            )
        });
        (self.acknowledged, self.attempted) = (found, None);
        finding.map_or(Ok(()), Err)
    }

    /// Runs a change that aims at `state`, and records how it ended.
    pub(super) fn change(
        &mut self,
        state: State,
        calls: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.attempted = Some(state.clone());
        calls()?;
        (self.acknowledged, self.attempted) = (state, None);
        Ok(())
    }

    pub(super) fn sectors(&self, name: usize) -> Option<usize> {
        self.acknowledged[name].as_ref().map(Vec::len)
    }

    /// Returns the state after a write from sector `at` on, which creates the file if necessary.
    pub(super) fn written(
        &self,
        name: usize,
        at: usize,
        stamps: impl Iterator<Item = u64>,
    ) -> State {
        let (mut state, stamps) = (self.acknowledged.clone(), Vec::from_iter(stamps));
        let file = state[name].get_or_insert_default();
        file.resize(file.len().max(at), 0);
        file.splice(at..file.len().min(at + stamps.len()), stamps);
        state
    }

    pub(super) fn resized(&self, name: usize, sectors: usize) -> State {
        let mut state = self.acknowledged.clone();
        state[name].get_or_insert_default().resize(sectors, 0);
        state
    }

    /// Returns the state after a rename to the slot's other name, which may replace a file.
    pub(super) fn renamed(&self, name: usize) -> State {
        let mut state = self.acknowledged.clone();
        state[1 - name] = state[name].take();
        state
    }

    pub(super) fn removed(&self, name: usize) -> State {
        let mut state = self.acknowledged.clone();
        state[name] = None;
        state
    }
}

#[test]
fn a_slot_allows_no_loss_of_an_acknowledged_change() {
    let mut slot = Slot::shared().remove(0).into_inner().unwrap();
    let file = |stamps: &[u64]| [Some(stamps.to_vec()), None];
    assert!(!slot.allows(&file(&[])), "a file that nobody has created");
    slot.change(slot.written(0, 0, 3..5), || Ok(())).unwrap();
    let mut half = bytes(3..5);
    half[..40].copy_from_slice(&bytes(9..10)[..40]);
    let (moved, half) = (slot.renamed(0), stamps_of(&half));
    for wrong in [
        [None, None],
        file(&[3]),
        file(&[1, 4]),
        file(&[4, 3]),
        file(&half),
        moved,
    ] {
        assert!(!slot.allows(&wrong), "{wrong:?}");
    }
    let failed = slot.change(slot.written(0, 0, 5..7), || Err(io::Error::other("killed")));
    assert!(failed.is_err() && slot.allows(&file(&[5, 4])) && !slot.allows(&file(&[5, 2])));
}
