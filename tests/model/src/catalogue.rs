//! The scenarios of the model checker that looks for deadlocks and livelocks in direct I/O on a cluster filesystem. A
//! scenario, or *world*, is a few tasks on a few nodes. Each file has a cluster lock. A direct I/O whose buffer is
//! mapped from another file needs both files' locks, and the *policy* decides how it takes them. `.direct(node,
//! direction, target, mapped)` adds such an I/O on the file `target`, with a buffer page from each file in `mapped`.

use fs_core::direct_io::{Access, Direction, Policy};

use crate::setup::{Order, Setup, Work};

/// A named world.
pub struct Entry {
    /// Its name on the command line.
    pub name: &'static str,
    pub about: &'static str,
    /// Builds the world for a policy, with its tasks spread over the given number of nodes.
    pub make: fn(Policy, u8) -> Setup,
}

pub const CATALOGUE: [Entry; 12] = [
    Entry {
        name: "cross",
        about: "two reads, each into a page that is mapped from the other one's file",
        make: |policy, nodes| cross(policy, nodes, Direction::Read),
    },
    Entry {
        name: "cross-write",
        about: "the same with writes",
        make: |policy, nodes| cross(policy, nodes, Direction::Write),
    },
    Entry {
        name: "ring",
        about: "three reads, each into a page of the next one's file",
        make: |policy, nodes| {
            let [a, b, c] = spread(nodes);
            Setup::new(policy, nodes, 3)
                .direct(a, Direction::Read, 0, &[1])
                .direct(b, Direction::Read, 1, &[2])
                .direct(c, Direction::Read, 2, &[0])
        },
    },
    Entry {
        name: "fan",
        about: "three reads, each into pages of both other ones' files",
        make: |policy, nodes| {
            let [a, b, c] = spread(nodes);
            Setup::new(policy, nodes, 3)
                .direct(a, Direction::Read, 0, &[1, 2])
                .direct(b, Direction::Read, 1, &[2, 0])
                .direct(c, Direction::Read, 2, &[0, 1])
        },
    },
    Entry {
        name: "meet",
        about: "two reads into pages of the first file, which one of the nodes has in its cache",
        make: |policy, nodes| {
            let [a, b, _] = spread(nodes);
            let mut setup = Setup::new(policy, nodes, 3);
            setup.cached = vec![(a, 0, Access::Write)];
            setup
                .direct(a, Direction::Read, 1, &[0])
                .direct(b, Direction::Read, 2, &[0])
        },
    },
    Entry {
        name: "own",
        about: "a write of a file from a page that is mapped from the same range of that file",
        make: |policy, nodes| Setup::new(policy, nodes, 1).direct(0, Direction::Write, 0, &[0]),
    },
    Entry {
        name: "store",
        about: "the reads of cross, a program that stores to the first file, and cached pages",
        make: |policy, nodes| {
            let [a, b, c] = spread(nodes);
            let (lock, access) = (0, Access::Write);
            let mut setup = cross(policy, nodes, Direction::Read);
            setup.cached = vec![(a, 0, Access::Write), (b, 1, Access::Write)];
            setup.with(c, Work::Touch { lock, access })
        },
    },
    Entry {
        name: "stores",
        about: "three programs that store to one page",
        make: |policy, nodes| {
            let (lock, access) = (0, Access::Write);
            let store = |setup: Setup, node| setup.with(node, Work::Touch { lock, access });
            spread(nodes)
                .into_iter()
                .fold(Setup::new(policy, nodes, 1), store)
        },
    },
    Entry {
        name: "weak",
        about: "buffers whose pages are first read and then written, crosswise",
        make: |policy, nodes| {
            let [a, b, _] = spread(nodes);
            let direct = |target, mapped| Work::Direct {
                direction: Direction::Read,
                target,
                buffer: vec![(mapped, Access::Read), (mapped, Access::Write)],
            };
            Setup::new(policy, nodes, 2)
                .with(a, direct(0, 1))
                .with(b, direct(1, 0))
        },
    },
    Entry {
        name: "hole",
        about: "a direct write into a hole, a read into a page mapped from a hole, and a buffered write",
        make: |policy, nodes| {
            let [a, b, c] = spread(nodes);
            Setup::new(policy, nodes, 2)
                .holes_in(&[0])
                .direct(a, Direction::Write, 0, &[1])
                .direct(b, Direction::Read, 1, &[0])
                .with(c, Work::Write { lock: 0 })
        },
    },
    Entry {
        name: "appends",
        about: "writes that allocate, while the other node has their resource groups and files cached",
        make: |policy, nodes| {
            let [a, b, _] = spread(nodes);
            let mut setup = Setup::new(policy, nodes, 2).holes_in(&[0]).holes_in(&[1]);
            setup.cached = vec![(a, 1, Access::Write), (b, 0, Access::Write)];
            setup
                .with(a, Work::Write { lock: 0 })
                .with(b, Work::Write { lock: 1 })
        },
    },
    Entry {
        name: "rename",
        about: "two operations on both files that ask for all locks at once, and a read",
        make: |policy, nodes| {
            let [a, b, c] = spread(nodes);
            let rename = |locks| Work::Rename {
                locks,
                order: Order::AtOnce { early: 0 },
            };
            Setup::new(policy, nodes, 2)
                .with(a, rename(vec![0, 1]))
                .with(b, rename(vec![1, 0]))
                .direct(c, Direction::Read, 1, &[0])
        },
    },
];

/// Looks up a world by name.
#[must_use]
pub fn entry(name: &str) -> Option<&'static Entry> {
    CATALOGUE.iter().find(|entry| entry.name == name)
}

/// Assigns three tasks to nodes, round-robin.
const fn spread(nodes: u8) -> [u8; 3] {
    [0, 1 % nodes, 2 % nodes]
}

fn cross(policy: Policy, nodes: u8, direction: Direction) -> Setup {
    let [a, b, _] = spread(nodes);
    Setup::new(policy, nodes, 2)
        .direct(a, direction, 0, &[1])
        .direct(b, direction, 1, &[0])
}
