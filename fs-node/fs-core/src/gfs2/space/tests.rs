//! Tests gfs2's block allocator against a model that lists the allocated blocks.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use std::vec;

use proptest::prelude::*;
use proptest::sample::Index as Pick;

use super::{Bitmap, Index, Space};
use crate::gfs2::disk::{
    BlockHeader, BlockKind, BlockState, Geometry, Group, GroupFlags, IndexEntry, StatfsChange, Time,
};
use crate::gfs2::{Error, Image, Need, Transaction};

/// Data blocks per resource group. Their bitmap spans two 512-byte blocks.
const DATA: u32 = 2500;

const GROUPS: u32 = 3;

/// Builds a volume that has only empty resource groups.
fn volume() -> Image {
    let geometry = Geometry::new(512).expect("a block size");
    let groups = (0..GROUPS).map(|nth| {
        let address = 10 + u64::from(nth * (DATA + 2));
        IndexEntry {
            address,
            length: 2,
            data_start: address + 2,
            data_blocks: DATA,
            bitmap_bytes: DATA / 4,
        }
    });
    let groups: Vec<IndexEntry> = groups.collect();
    let mut image = Image::new(geometry, 10 + u64::from(GROUPS * (DATA + 2)));
    for group in &groups {
        let header = Group {
            flags: GroupFlags::TRIMMED,
            free: DATA,
            dinodes: 0,
            skip: 0,
            generation: 0,
            data_start: group.data_start,
            data_blocks: DATA,
            bitmap_bytes: group.bitmap_bytes,
        };
        header.encode(image.edit(group.address));
        BlockHeader::encode(image.edit(group.address + 1), BlockKind::Bitmap);
    }
    image.index = Index::new(groups);
    image
}

fn state(image: &mut Image, number: u64) -> BlockState {
    let at = image.index.group_of(number).expect("a block of a group");
    let group = image.index.groups()[at];
    let offset = (number - group.data_start) as u32;
    let part = Bitmap::new(group, Geometry::new(512).expect("a block size")).part_of(offset);
    part.state(image.edit(part.block), offset)
}

#[derive(Clone, Debug)]
enum Step {
    /// Allocates up to `count` blocks near block `goal`, while only the resource group `held` is locked.
    Allocate {
        goal: u64,
        count: u32,
        held: usize,
    },
    AllocateDinode {
        goal: u64,
    },
    Free {
        taken: Pick,
        journaled: bool,
    },
    FreeDinode {
        taken: Pick,
    },
    /// Makes the freed blocks reusable.
    Commit,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let goals = 0..u64::from(GROUPS * (DATA + 2)) + 20;
    let counts = prop_oneof![Just(1), 2..20_u32, 20..3000_u32];
    let step = prop_oneof![
        5 => (goals.clone(), counts, 0..GROUPS as usize)
            .prop_map(|(goal, count, held)| Step::Allocate { goal, count, held }),
        1 => goals.prop_map(|goal| Step::AllocateDinode { goal }),
        4 => (any::<Pick>(), any::<bool>())
            .prop_map(|(taken, journaled)| Step::Free { taken, journaled }),
        1 => any::<Pick>().prop_map(|taken| Step::FreeDinode { taken }),
        1 => Just(Step::Commit),
    ];
    proptest::collection::vec(step, 1..150)
}

/// The volume under test, and the model of it.
struct Harness {
    image: Image,
    /// The allocated runs, other than inodes.
    taken: Vec<core::ops::Range<u64>>,
    dinodes: Vec<u64>,
    /// Blocks that are freed but not yet reusable.
    pending: BTreeSet<u64>,
    statfs: StatfsChange,
}

impl Harness {
    fn run<T>(
        &mut self,
        held: &[usize],
        work: impl FnOnce(&mut Transaction<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let space = Space {
            index: &self.image.index,
            held,
            is_pending: &|number| self.pending.contains(&number),
        };
        let mut tx = Transaction::new(&self.image, space, Time::default());
        let done = work(&mut tx)?;
        let changes = tx.finish();
        self.image.apply(&changes);
        self.statfs += changes.statfs;
        self.pending.extend(changes.freed);
        Ok(done)
    }

    fn is_free(&self, number: u64) -> bool {
        let is_used = self.taken.iter().any(|run| run.contains(&number));
        let is_used = is_used || self.dinodes.contains(&number) || self.pending.contains(&number);
        !is_used && self.image.index.group_of(number).is_some()
    }

    fn step(&mut self, step: &Step) {
        let all = [0, 1, 2];
        match *step {
            Step::Allocate { goal, count, held } => {
                let taken = self.run(&[held], |tx| tx.allocate(goal, count));
                let group = self.image.index.groups()[held];
                let mut data = group.data_start..group.data_start + u64::from(DATA);
                let Ok(taken) = taken else {
                    assert_eq!(taken, Err(Error::Needs(Need::Space { blocks: 1 })));
                    assert!(data.all(|number| !self.is_free(number)), "there is space");
                    return;
                };
                assert!(!taken.is_empty() && taken.end - taken.start <= count.into());
                assert!(data.contains(&taken.start) && taken.end <= data.end);
                assert!(taken.clone().all(|number| self.is_free(number)));
                // If free blocks start at or right after the goal, the allocator takes them all, up to `count`.
                let next = [goal, goal + 1]
                    .into_iter()
                    .find(|&next| self.is_free(next));
                if let Some(next) =
                    next.filter(|_| data.contains(&goal) && data.contains(&(goal + 1)))
                {
                    let wanted = next..next + u64::from(count);
                    let wanted = wanted.take_while(|&number| self.is_free(number));
                    assert!(taken.clone().eq(wanted));
                }
                self.taken.push(taken);
            }
            Step::AllocateDinode { goal } => {
                if let Ok(dinode) = self.run(&all, |tx| tx.allocate_dinode(goal)) {
                    assert!(self.is_free(dinode.address) && dinode.generation > 0);
                    self.dinodes.push(dinode.address);
                }
            }
            Step::Free {
                ref taken,
                journaled,
            } if !self.taken.is_empty() => {
                let run = self.taken.swap_remove(taken.index(self.taken.len()));
                let group = self.image.index.group_of(run.start).expect("a group");
                let others = [(group + 1) % 3, (group + 2) % 3];
                let refused = self.run(&others, |tx| tx.free(run.clone()));
                assert_eq!(refused, Err(Error::Needs(Need::Group(group))));
                let freed = self.run(&[group], |tx| match journaled {
                    true => tx.free_all_journaled(run.clone()),
                    false => tx.free(run.clone()),
                });
                assert_eq!(freed, Ok(()));
                assert!(self.run(&all, |tx| tx.free(run)).is_err(), "a double free");
            }
            Step::FreeDinode { ref taken } if !self.dinodes.is_empty() => {
                let number = self.dinodes.swap_remove(taken.index(self.dinodes.len()));
                assert!(
                    self.run(&all, |tx| tx.free_dinode(number)).is_err(),
                    "a linked inode was freed"
                );
                self.run(&all, |tx| tx.mark_unlinked(number))
                    .expect("an inode");
                self.run(&all, |tx| tx.free_dinode(number))
                    .expect("an unlinked inode");
            }
            Step::Commit => self.pending.clear(),
            _ => (),
        }
    }

    /// Compares the bitmaps, the groups' headers and the statfs counts with the model.
    fn check(&mut self) {
        let mut total = StatfsChange::default();
        for group in self.image.index.groups().to_vec() {
            let header = Group::decode(self.image.edit(group.address), group.address);
            let header = header.expect("a group with its checksum");
            let data = group.data_start..group.data_start + u64::from(DATA);
            let mut expected = vec![BlockState::Free; DATA as usize];
            let runs = self.taken.iter().cloned().flatten();
            let used = runs.map(|number| (number, BlockState::Used));
            let dinodes = self
                .dinodes
                .iter()
                .map(|&number| (number, BlockState::Dinode));
            for (number, state) in used
                .chain(dinodes)
                .filter(|(number, _)| data.contains(number))
            {
                expected[(number - data.start) as usize] = state;
            }
            let count = |wanted| expected.iter().filter(|&&state| state == wanted).count() as u32;
            assert_eq!(header.free, count(BlockState::Free));
            assert_eq!(header.dinodes, count(BlockState::Dinode));
            total.free += i64::from(header.free) - i64::from(DATA);
            total.dinodes += i64::from(header.dinodes);
            for (number, expected) in data.zip(expected) {
                assert_eq!(state(&mut self.image, number), expected, "block {number}");
            }
        }
        assert_eq!(self.statfs, total);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn no_block_is_allocated_twice(steps in steps()) {
        let mut harness = Harness {
            image: volume(),
            taken: Vec::new(),
            dinodes: Vec::new(),
            pending: BTreeSet::new(),
            statfs: StatfsChange::default(),
        };
        for step in &steps {
            harness.step(step);
        }
        harness.check();
    }
}

/// A run continues across the boundary between two bitmap blocks.
#[test]
fn an_empty_group_is_one_run() {
    let image = volume();
    let space = Space::new(&image.index, &[1]);
    let mut tx = Transaction::new(&image, space, Time::default());
    let start = image.index.groups()[1].data_start;
    let all = start..start + u64::from(DATA);
    assert_eq!(tx.allocate(0, u32::MAX), Ok(all.clone()));
    assert_eq!(
        tx.allocate(0, 1),
        Err(Error::Needs(Need::Space { blocks: 1 }))
    );
    tx.deallocate_unused(all.end - 1..all.end)
        .expect("an allocated block");
    assert_eq!(tx.allocate(0, 5), Ok(all.end - 1..all.end));
    tx.free(start..start + 1).expect("an allocated block");
    // A freed block cannot be reused until the transaction commits.
    assert_eq!(
        tx.allocate(0, 1),
        Err(Error::Needs(Need::Space { blocks: 1 }))
    );
}
