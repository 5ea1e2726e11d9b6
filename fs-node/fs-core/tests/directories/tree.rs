//! Runs random creates, links, unlinks and renames on a gfs2 volume, and compares them with a model of Linux's
//! semantics.

use std::collections::BTreeMap;

use fs_core::gfs2::disk::FileType;
use fs_core::gfs2::namespace::{self, Dentry, RenameMode, check_move, parent_of};
use fs_core::gfs2::{Error, Progress, directory, inode};
use glockwork_testing::effort::cases;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::names::{Kind, name};
use super::{BLOCK_SIZES, DIRECTORY, FILE};
use crate::volume::Volume;

/// An existing directory, and the number of a name ([`test_name`]).
type Place = (Index, u32);

#[derive(Clone, Debug)]
enum Step {
    Create(Place, bool),
    Link(Place, Place),
    Unlink(Place),
    RemoveDirectory(Place),
    Rename(Place, Place, RenameMode),
}

/// Returns the `nth` test name. Some are special or invalid, and enough are long to make a directory's leaves split.
fn test_name(nth: u32) -> Vec<u8> {
    match nth {
        0 => b".".to_vec(),
        1 => b"..".to_vec(),
        2 => vec![b'n'; 256],
        3..40 => name(Kind::Long, nth),
        _ => format!("{}", nth % 5).into(),
    }
}

fn places() -> impl Strategy<Value = Place> {
    (any::<Index>(), 0..100_u32)
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let modes = vec![
        RenameMode::Replace,
        RenameMode::NoReplace,
        RenameMode::Exchange,
    ];
    let step = prop_oneof![
        4 => (places(), any::<bool>()).prop_map(|(place, kind)| Step::Create(place, kind)),
        1 => (places(), places()).prop_map(|(old, new)| Step::Link(old, new)),
        1 => places().prop_map(Step::Unlink),
        1 => places().prop_map(Step::RemoveDirectory),
        5 => (places(), places(), select(modes))
            .prop_map(|(from, to, mode)| Step::Rename(from, to, mode)),
    ];
    proptest::collection::vec(step, 1..300)
}

/// An inode in the model. Only a directory has `names`.
#[derive(Clone, Debug, Default)]
struct Node {
    names: Option<BTreeMap<Vec<u8>, u64>>,
    parent: u64,
    links: u32,
}

struct Tree {
    nodes: BTreeMap<u64, Node>,
    root: u64,
}

impl Tree {
    fn directory(&self, index: &Index) -> u64 {
        let directories = self.nodes.iter().filter(|(_, node)| node.names.is_some());
        let numbers: Vec<u64> = directories.map(|(&number, _)| number).collect();
        *index.get(&numbers)
    }

    fn names(&mut self, directory: u64) -> &mut BTreeMap<Vec<u8>, u64> {
        let node = self.nodes.get_mut(&directory).expect("a node");
        node.names.as_mut().expect("a directory")
    }

    fn is_directory(&self, number: u64) -> bool {
        self.nodes[&number].names.is_some()
    }

    fn look_up(&self, directory: u64, name: &[u8]) -> Result<Option<u64>, Error> {
        let node = &self.nodes[&directory];
        match name {
            b"." => Ok(Some(directory)),
            b".." => Ok(Some(node.parent)),
            _ if name.len() > 255 => Err(Error::NameTooLong),
            _ => Ok(node.names.as_ref().expect("a directory").get(name).copied()),
        }
    }

    fn is_above(&self, above: u64, mut below: u64) -> bool {
        while below != above && below != self.root {
            below = self.nodes[&below].parent;
        }
        below == above
    }

    /// Returns Linux's result for a rename: an error, or whether the rename changes anything.
    fn can_rename(
        &self,
        from: (u64, &[u8]),
        to: (u64, &[u8]),
        mode: RenameMode,
    ) -> Result<bool, Error> {
        let dots = |name: &[u8]| matches!(name, b"." | b"..");
        if dots(from.1) || dots(to.1) {
            return Err(Error::Busy);
        }
        let moved = self.look_up(from.0, from.1)?.ok_or(Error::NotFound)?;
        let target = self.look_up(to.0, to.1)?;
        if mode == RenameMode::NoReplace && target.is_some() {
            return Err(Error::Exists);
        }
        if mode == RenameMode::Exchange && target.is_none() {
            return Err(Error::NotFound);
        }
        if self.is_above(moved, to.0) {
            return Err(Error::Invalid);
        }
        let Some(target) = target else {
            return Ok(true);
        };
        if self.is_above(target, from.0) {
            return Err(match mode {
                RenameMode::Exchange => Error::Invalid,
                _ => Error::NotEmpty,
            });
        }
        if moved == target || mode == RenameMode::Exchange {
            return Ok(moved != target);
        }
        match (&self.nodes[&moved].names, &self.nodes[&target].names) {
            (Some(_), None) => Err(Error::NotDirectory),
            (None, Some(_)) => Err(Error::IsDirectory),
            (Some(_), Some(names)) if !names.is_empty() => Err(Error::NotEmpty),
            _ => Ok(true),
        }
    }

    fn put(&mut self, directory: u64, name: &[u8], number: u64) {
        self.names(directory).insert(name.to_vec(), number);
        self.nodes.get_mut(&number).expect("a node").parent = directory;
    }

    /// Decrements the link count, and returns whether that was the last link.
    fn drop_link(&mut self, number: u64) -> bool {
        let node = self.nodes.get_mut(&number).expect("a node");
        node.links -= 1;
        let is_last = node.links == 0;
        if is_last {
            self.nodes.remove(&number);
        }
        is_last
    }
}

/// A volume, and the tree that should be on it.
struct Harness {
    volume: Volume,
    tree: Tree,
}

impl Harness {
    fn dentry<'a>(&self, directory: u64, name: &'a [u8]) -> Dentry<'a> {
        Dentry {
            directory,
            name,
            inode: self.tree.look_up(directory, name).ok().flatten(),
        }
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Create((at, name), kind) => self.create(at, &test_name(*name), *kind),
            Step::Link((at, old), (to, new)) => {
                self.link((at, &test_name(*old)), (to, &test_name(*new)));
            }
            Step::Unlink((at, name)) => self.remove(at, &test_name(*name), false),
            Step::RemoveDirectory((at, name)) => self.remove(at, &test_name(*name), true),
            Step::Rename((at, old), (to, new), mode) => {
                let from = (self.tree.directory(at), &test_name(*old)[..]);
                let to = (self.tree.directory(to), &test_name(*new)[..]);
                self.rename(from, to, *mode);
            }
        }
    }

    fn create(&mut self, at: &Index, name: &[u8], is_directory: bool) {
        let at = self.tree.directory(at);
        let expected = match self.tree.look_up(at, name) {
            Ok(Some(_)) => Err(Error::Exists),
            other => other.map(drop),
        };
        let new = if is_directory { DIRECTORY } else { FILE };
        let made = self.volume.run(|tx| namespace::create(tx, at, name, &new));
        assert_eq!(made.as_ref().map(|_| ()).map_err(Clone::clone), expected);
        if let Ok(made) = made {
            let node = Node {
                names: is_directory.then(BTreeMap::new),
                parent: at,
                links: 1,
            };
            self.tree.nodes.insert(made.inum.address, node);
            self.tree.put(at, name, made.inum.address);
        }
    }

    fn link(&mut self, old: (&Index, &[u8]), new: (&Index, &[u8])) {
        let at = self.tree.directory(new.0);
        let Ok(Some(number)) = self.tree.look_up(self.tree.directory(old.0), old.1) else {
            return;
        };
        let expected = match self.tree.look_up(at, new.1) {
            Ok(Some(_)) => Err(Error::Exists),
            Ok(None) if self.tree.is_directory(number) => Err(Error::NotPermitted),
            other => other.map(drop),
        };
        let linked = self.volume.run(|tx| namespace::link(tx, number, at, new.1));
        assert_eq!(linked, expected);
        if linked.is_ok() {
            self.tree.put(at, new.1, number);
            self.tree.nodes.get_mut(&number).expect("a node").links += 1;
        }
    }

    fn remove(&mut self, at: &Index, name: &[u8], directory: bool) {
        let at = self.tree.directory(at);
        let expected = match (self.tree.look_up(at, name), directory) {
            (_, false) if matches!(name, b"." | b"..") => Err(Error::IsDirectory),
            (_, true) if name == b"." => Err(Error::Invalid),
            (_, true) if name == b".." => Err(Error::NotEmpty),
            (Ok(None), _) => Err(Error::NotFound),
            (Ok(Some(number)), _) => match (&self.tree.nodes[&number].names, directory) {
                (Some(_), false) => Err(Error::IsDirectory),
                (None, true) => Err(Error::NotDirectory),
                (Some(names), true) if !names.is_empty() => Err(Error::NotEmpty),
                _ => Ok(number),
            },
            (Err(error), _) => Err(error),
        };
        let dentry = self.dentry(at, name);
        let gone = self.volume.run(|tx| match directory {
            true => namespace::remove_directory(tx, &dentry).map(Some),
            false => namespace::unlink(tx, &dentry),
        });
        let gone = gone.map(|gone| gone.map(|gone| gone.address));
        match expected {
            Err(error) => assert_eq!(gone, Err(error)),
            Ok(number) => {
                self.tree.names(at).remove(name);
                let is_last = self.tree.drop_link(number);
                assert_eq!(gone, Ok(is_last.then_some(number)));
                self.free(is_last.then_some(number));
            }
        }
    }

    fn rename(&mut self, from: (u64, &[u8]), to: (u64, &[u8]), mode: RenameMode) {
        let expected = self.tree.can_rename(from, to, mode);
        let old = self.dentry(from.0, from.1);
        let new = self.dentry(to.0, to.1);
        let image = &self.volume.image;
        let renamed =
            check_move(&old, &new, mode, |number| parent_of(image, number)).and_then(|()| {
                self.volume
                    .run(|tx| namespace::rename(tx, &old, &new, mode))
            });
        let mut gone = None;
        if expected == Ok(true) {
            let moved = old.inode.expect("something is moved");
            self.tree.names(from.0).remove(from.1);
            match (mode, new.inode) {
                (RenameMode::Exchange, Some(other)) => self.tree.put(from.0, from.1, other),
                (_, Some(target)) => gone = self.tree.drop_link(target).then_some(target),
                _ => (),
            }
            self.tree.put(to.0, to.1, moved);
        }
        let renamed = renamed.map(|gone| gone.map(|gone| gone.address));
        assert_eq!(renamed, expected.map(|_| gone));
        self.free(gone);
    }

    /// Frees an unlinked inode, as the last close would.
    fn free(&mut self, gone: Option<u64>) {
        let Some(number) = gone else {
            return;
        };
        let mut dinode = inode(&self.volume.image, number).expect("an inode");
        assert_eq!(dinode.links, 0);
        while let Progress::More = self
            .volume
            .run(|tx| directory::release(tx, &mut dinode))
            .expect("a directory, or none")
        {}
        self.volume.free_dinode(number);
    }

    /// Checks that the volume contains exactly the model's tree.
    fn check(&self) {
        let image = &self.volume.image;
        for (&number, node) in &self.tree.nodes {
            let dinode = inode(image, number).expect("an inode");
            let Some(names) = &node.names else {
                assert_eq!((dinode.is_directory(), dinode.links), (false, node.links));
                continue;
            };
            let mut expected = names.clone();
            expected.insert(b".".to_vec(), number);
            expected.insert(b"..".to_vec(), node.parent);
            let listed = directory::list(image, &dinode).expect("a sound directory");
            let listed = listed.into_iter().map(|listed| {
                let is_directory = self.tree.is_directory(listed.found.inum.address);
                let entry_is_directory = listed.found.kind == FileType::Directory;
                assert_eq!(entry_is_directory, is_directory);
                (listed.name, listed.found.inum.address)
            });
            assert_eq!(BTreeMap::from_iter(listed), expected);
            let children = names.values().filter(|&&name| self.tree.is_directory(name));
            assert_eq!(dinode.links as usize, 2 + children.count());
        }
        self.volume.check();
    }
}

proptest! {
    #![proptest_config(cases(16))]

    #[test]
    fn random_namespace_operations_match_a_model_tree(size in select(&BLOCK_SIZES[..]), steps in steps()) {
        let volume = Volume::make(size);
        let root = volume.root();
        let node = Node {
            names: Some(BTreeMap::new()),
            parent: root,
            links: 1,
        };
        let nodes = BTreeMap::from([(root, node)]);
        let mut harness = Harness { volume, tree: Tree { nodes, root } };
        for step in &steps {
            harness.run(step);
        }
        harness.check();
    }
}
