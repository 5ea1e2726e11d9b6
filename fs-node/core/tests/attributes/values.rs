//! Sets, replaces and removes random extended attributes on a gfs2 volume, and compares the result with a map.

use std::collections::BTreeMap;

use fs_core::gfs2::attribute::{self, SetMode};
use fs_core::gfs2::disk::AttributeClass;
use fs_core::gfs2::namespace::Content;
use fs_core::gfs2::{Error, inode};
use glockwork_testing::effort::is_long;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use crate::volume::Volume;

/// An operation on one of the inodes.
#[derive(Clone, Debug)]
enum Step {
    Set(usize, Name, usize, SetMode),
    Remove(usize, Name),
}

/// A class and a name. The names have various lengths, and are few enough to recur.
type Name = (AttributeClass, Vec<u8>);

/// An inode's expected attributes.
type Model = BTreeMap<Name, Vec<u8>>;

fn names() -> impl Strategy<Value = Name> {
    let class = prop::sample::select(AttributeClass::ALL.to_vec());
    let length = prop::sample::select(vec![1_usize, 2, 3, 8, 9, 60, 255]);
    let letter = prop::sample::select(b"ab".to_vec());
    (class, length, letter).prop_map(|(class, length, letter)| (class, vec![letter; length]))
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let length = prop_oneof![
        4 => 0..200_usize,
        3 => 200..5000_usize,
        1 => 5000..66_000_usize,
        1 => Just(65_536_usize),
    ];
    let mode = prop_oneof![
        6 => Just(SetMode::Any),
        1 => Just(SetMode::Create),
        1 => Just(SetMode::Replace),
    ];
    let set = (0..3_usize, names(), length, mode)
        .prop_map(|(inode, name, length, mode)| Step::Set(inode, name, length, mode));
    let remove = (0..3_usize, names()).prop_map(|(inode, name)| Step::Remove(inode, name));
    prop::collection::vec(prop_oneof![3 => set, 1 => remove], 1..80)
}

/// Returns whether the attribute is valid: the value, or a pointer to each of its blocks, must fit beside the name.
fn is_valid(block_bytes: usize, name: &[u8], value: &[u8]) -> bool {
    let room = block_bytes - 24;
    let fits = |bytes: usize| 16 + name.len() + bytes <= room;
    value.len() <= 65_536 && (fits(value.len()) || fits(value.len().div_ceil(room) * 8))
}

fn expected(
    model: &mut Model,
    block_bytes: usize,
    name: &Name,
    value: &[u8],
    mode: SetMode,
) -> Result<(), Error> {
    if !is_valid(block_bytes, &name.1, value) {
        return Err(Error::OutOfRange);
    }
    match (mode, model.contains_key(name)) {
        (SetMode::Create, true) => return Err(Error::Exists),
        (SetMode::Replace, false) => return Err(Error::NoAttribute),
        _ => {}
    }
    model.insert(name.clone(), value.to_vec());
    Ok(())
}

fn run(mut volume: Volume, block_bytes: usize, steps: Vec<Step>) {
    let inodes = [
        volume.create_in_root(b"file", Content::Regular),
        volume.create_in_root(b"directory", Content::Directory),
        volume.create_in_root(b"link", Content::Link(b"file")),
    ];
    let mut models = [Model::new(), Model::new(), Model::new()];
    for (nth, step) in steps.into_iter().enumerate() {
        let (Step::Set(which, ..) | Step::Remove(which, _)) = step;
        let number = inodes[which];
        let model = &mut models[which];
        let mut dinode = volume.inode(number);
        let (done, expected) = match step {
            Step::Set(_, name, length, mode) => {
                let value: Vec<u8> = (0..length).map(|at| (at + nth) as u8).collect();
                let expected = expected(model, block_bytes, &name, &value, mode);
                let (class, name) = name;
                let done =
                    volume.run(|tx| attribute::set(tx, &mut dinode, class, &name, &value, mode));
                (done, expected)
            }
            Step::Remove(_, name) => {
                let expected = model.remove(&name).map(drop).ok_or(Error::NoAttribute);
                let (class, name) = name;
                let done = volume.run(|tx| attribute::remove(tx, &mut dinode, class, &name));
                (done, expected)
            }
        };
        assert_eq!(done, expected, "step {nth}");
        assert_eq!(inode(&volume.image, number), Ok(dinode));
    }
    for (number, model) in inodes.into_iter().zip(models) {
        let dinode = volume.inode(number);
        let all = attribute::list(&volume.image, &dinode).expect("a list");
        assert_eq!(all.len(), model.len());
        for ((class, name), value) in model {
            let got = attribute::get(&volume.image, &dinode, class, &name);
            assert_eq!(got, Ok(value));
            let full = [class.prefix().as_bytes(), &name].concat();
            assert!(all.iter().any(|attribute| attribute.full_name() == full));
        }
    }
    volume.check();
}

#[test]
fn random_attribute_operations_match_a_map() {
    for (size, volume) in Volume::of_each_size() {
        let cases = if is_long() { 100 } else { 5 };
        let config = Config {
            source_file: Some(file!()),
            ..Config::with_cases(cases)
        };
        let mut runner = TestRunner::new(config);
        let ran = runner.run(&steps(), |steps| {
            run(volume.clone(), size as usize, steps);
            Ok(())
        });
        ran.unwrap_or_else(|error| panic!("blocks of {size} bytes: {error}"));
    }
}
