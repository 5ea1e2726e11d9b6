//! Compares `fs-node inspect` with the kernel's view of *recorded* volumes: gfs2 images that Linux wrote, stored with
//! its listing of their files.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use fs_core::gfs2::disk::SUPERBLOCK_OFFSET;
use glockwork_testing::effort::sample;
use glockwork_testing::recorded;
use glockwork_volume::inspect::{Inspect, Part, Which};
use serde_json::Value;
use tempfile::TempDir;

/// Inspects a part of a volume, and returns the output.
fn inspect(image: &Path, part: Option<Part>, json: bool) -> String {
    let inspect = Inspect {
        image: image.into(),
        json,
        part,
    };
    let mut out = Vec::new();
    let done = inspect.run(&mut out);
    let text = String::from_utf8(out).expect("a text");
    assert!(done.is_ok(), "{done:?} after {text}");
    text
}

pub(crate) fn json(image: &Path, part: Option<Part>) -> Value {
    serde_json::from_str(&inspect(image, part, true)).expect("JSON")
}

/// Unpacks a recorded volume into a file in a temporary directory.
fn unpacked(volume: &str) -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().expect("a directory");
    let image = directory.path().join("image");
    recorded::write(&recorded::image(volume), &image);
    (directory, image)
}

/// Returns the entries of a recorded volume, as lines of JSON.
fn entries(expected: &str) -> impl Iterator<Item = &str> {
    let (_, entries) = expected.split_once("\"entries\": [\n").expect("entries");
    let (entries, _) = entries.split_once("\n]").expect("their end");
    entries.lines()
}

fn sum(groups: &Value, keys: &[&str]) -> u64 {
    let groups = groups.as_array().expect("groups").iter();
    let numbers = groups.flat_map(|group| keys.iter().map(|key| group[key].as_u64()));
    numbers.map(|number| number.expect("a number")).sum()
}

/// Checks that every line of `tree --json` equals the kernel's listing, including order, times and checksums, and that
/// the summary and the bitmaps agree with the kernel's `statfs`.
fn compare_with_kernel(volume: &str, state: &str) {
    let expected = recorded::expected_text(volume);
    let (_directory, image) = unpacked(volume);
    let tree = Part::Tree { no_content: false };
    let shown = inspect(&image, Some(tree), true);
    let shown = shown.strip_prefix("[\n").expect("an array");
    let shown = shown.strip_suffix("\n]\n").expect("its end").lines();
    for (nth, (shown, wanted)) in shown.clone().zip(entries(&expected)).enumerate() {
        assert_eq!(shown, wanted, "{volume}: entry {nth}");
    }
    assert_eq!(shown.count(), entries(&expected).count(), "{volume}");

    let statfs = &recorded::expected(volume)["statfs"];
    let number = |key: &str| statfs[key].as_u64().expect("a number");
    let (free, inodes) = (number("bfree"), number("files") - number("ffree"));
    let summary = json(&image, None);
    let numbers = ["blocks", "free", "inodes"].map(|key| summary[key].as_u64());
    let wanted = [number("blocks"), free, inodes].map(Some);
    assert_eq!(numbers, wanted, "{volume}");
    let states = summary["journals"].as_array().expect("journals").iter();
    let states: BTreeSet<_> = states.map(|journal| journal["state"].as_str()).collect();
    assert!(states.contains(&Some(state)), "{volume}: {states:?}");
    let groups = json(&image, Some(Part::Rgrps));
    assert_eq!(sum(&groups, &["free"]), free, "{volume}");
    assert_eq!(sum(&groups, &["dinodes", "unlinked"]), inodes, "{volume}");
}

#[test]
fn a_clean_volume_is_shown_as_the_kernel_shows_it() {
    for volume in recorded::CLEAN {
        compare_with_kernel(volume, "clean");
    }
}

#[test]
fn a_dirty_volume_is_shown_as_the_kernel_shows_it_after_its_replay() {
    for volume in sample(recorded::DIRTY) {
        compare_with_kernel(volume, "dirty");
    }
}

#[test]
fn text_output_has_the_expected_format() {
    let (_directory, image) = unpacked("d_orphan_4096_1802");
    let name = image.display();
    let path = |path: &str| Which::Path(path.into());
    let inode = path("/xattr/small");
    let extents = Part::Extents {
        inode: path("/holes/punched"),
    };
    for (part, wanted) in [
        (None, SUMMARY.replace("NAME", &name.to_string())),
        (Some(Part::Rgrps), GROUPS.into()),
        (Some(Part::Journals), JOURNALS.into()),
        (Some(Part::Inode { inode }), INODE.into()),
        (Some(extents), EXTENTS.into()),
    ] {
        assert_eq!(
            inspect(&image, part.clone(), false),
            wanted[1..],
            "{part:?}"
        );
    }
    let tree = inspect(&image, Some(Part::Tree { no_content: false }), false);
    assert!(tree.starts_with(&TREE[1..]), "{tree}");
}

const SUMMARY: &str = "
volume        NAME
format        gfs2, 1802
size          64.0 MiB, 16,384 blocks of 4,096 bytes
used          28.0 MiB of 63.9 MiB (43 %), 758 inodes
groups        2 resource groups
journals      1; dirty: 0
locks         lock_nolock
uuid          d8fb870d-61f2-4155-99c9-0b93e5260965
";

const GROUPS: &str = "
ADDRESS    BLOCKS      FREE      USED   DINODES  UNLINKED  FULLNESS
     17      2056         0      2053         3         0  ████████████████
   2074     14308      9192      4361       722        33  █▓▓░░▒▓▒▒░······
";

const JOURNALS: &str = "
JOURNAL  STATE  INODE  BLOCKS  SEQUENCE  HEAD  TAIL
      0  dirty     18    2048      2099  1198  1140  a replay writes 2 blocks from 2 flushes
";

const INODE: &str = r#"
inode         5455 (0x154f), formal number 449
type          file
mode          0644
owner         uid 0, gid 0
links         1
size          10 B
blocks        2
accessed      2026-11-22 13:16:31.405085850 UTC
modified      2026-11-22 13:16:31.405085850 UTC
changed       2026-11-22 13:16:31.405085850 UTC
flags         none
tree          height 0: the data is stored in the inode's block
goals         metadata 5456, data 5456
generation    449
attributes    in block 5456
  user.a = "1"
  user.b = "hello world"
  user.empty = ""
  user.bin = 0x00070e151c232a31383f464d545b626970777e858c939aa1a8afb6bdc4cbd2d9e0e7eef5fc030a11181f262d343b424950575e656c737a81888f969d
"#;

const EXTENTS: &str = "
inode 3742: 488.3 KiB
FILE BLOCK      BLOCKS  VOLUME BLOCK
         0          25          3743
        25          48          hole
        73          50          3816
";

const TREE: &str = "
     INODE        SIZE  NAME
      2339              /
      4114                dir_empty/
      6406    97.7 KiB    mmapped
      4376                flags/
      6396       104 B      immapp
      4381                  topdir/
      6399        10 B        f
      4382                  syncdir/
      6395       103 B      sync
      4377                  jdir/
      6361   120.0 KiB        magic
";

#[test]
fn an_inode_is_found_by_its_path_and_by_its_number() {
    let (_directory, image) = unpacked("c512_1801");
    let by = |inode| json(&image, Some(Part::Inode { inode }));
    let found = by(Which::Path("/dir_names/../xattr//small".into()));
    let number = found["ino"].as_u64().expect("a number");
    assert_eq!(by(Which::Number(number)), found);
    let refused = |inode| {
        let part = Some(Part::Inode { inode });
        failed(&image, part, true).1
    };
    let name = image.display();
    let error = refused(Which::Path("/xattr/none".into()));
    let wanted = format!("{name}: /xattr/none: no such file or directory");
    assert_eq!(error, wanted);
    let error = refused(Which::Path("/xattr/small/a".into()));
    assert_eq!(
        error,
        format!("{name}: /xattr/small/a: it is not a directory")
    );
    let error = refused(Which::Number(128));
    let wanted = format!(
        "{name}: 128 is not an inode number: the block is outside the filesystem's data area"
    );
    assert_eq!(error, wanted);
}

/// Runs an inspection that must fail, and returns its output and its error message.
fn failed(image: &Path, part: Option<Part>, json: bool) -> (String, String) {
    let image = image.into();
    let mut out = Vec::new();
    let error = Inspect { image, json, part }.run(&mut out);
    let error = error.expect_err("the inspection must fail").to_string();
    assert!(!error.contains('\n'), "one line: {error}");
    (String::from_utf8(out).expect("a text"), error)
}

#[test]
fn an_unknown_volume_format_is_refused_with_the_reason() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("image");
    let mut image = recorded::image("c512_1801");
    image.truncate(1 << 20);
    for (offset, bytes, wanted) in [
        (24, 1803u32, "sb_fs_format is 1803"),
        (28, 1901, "sb_multihost_format is 1901"),
        (36, 8192, "8192 bytes"),
        (0, 0, "there is no gfs2 filesystem on it"),
    ] {
        let at = SUPERBLOCK_OFFSET as usize + offset;
        let before = image[at..at + 4].to_vec();
        image[at..at + 4].copy_from_slice(&bytes.to_be_bytes());
        std::fs::write(&path, &image).expect("a file");
        let (out, error) = failed(&path, None, false);
        assert!(out.is_empty() && error.contains(wanted), "{error}");
        image[at..at + 4].copy_from_slice(&before);
    }
    std::fs::write(&path, "").expect("a file");
    assert!(
        failed(&path, None, false)
            .1
            .contains("there is no gfs2 filesystem on it")
    );
}

#[test]
fn a_damaged_inode_does_not_hide_other_files() {
    let volume = "c1024_1802";
    let expected = recorded::expected_text(volume);
    let is_victim = |line: &&str| line.contains("\"path\": \"flags/sync\"");
    let line = entries(&expected).find(is_victim).expect("a file");
    let entry: Value = serde_json::from_str(line.trim_end_matches(',')).expect("JSON");
    let number = entry["ino"].as_u64().expect("a number");
    let (_directory, image) = unpacked(volume);
    let file = File::options().write(true).open(&image).expect("the file");
    file.write_all_at(&[0; 4], number * 1024).expect("a file");

    let part = Some(Part::Tree { no_content: false });
    let (shown, error) = failed(&image, part.clone(), true);
    let flaw = format!("block {number}: this is not a gfs2 metadata block");
    let name = image.display();
    let wanted = format!(
        "{name}: damaged in 1 place; unmount it everywhere and run fsck.gfs2: /flags/sync: {flaw}"
    );
    assert_eq!(error, wanted);
    let shown = shown.lines().skip(1).zip(entries(&expected));
    let changed: Vec<_> = shown.filter(|(shown, wanted)| shown != wanted).collect();
    let [(shown, wanted)] = changed[..] else {
        panic!("{changed:?}");
    };
    assert_eq!(wanted, line);
    assert!(
        shown.ends_with(&format!(", \"error\": \"{flaw}\"}},")),
        "{shown}"
    );
    let (shown, again) = failed(&image, part, false);
    assert_eq!(again, error);
    assert!(shown.contains(&format!("    sync  ! {flaw}\n")), "{shown}");
}

#[test]
fn a_damaged_journal_does_not_hide_other_journals() {
    let (_directory, image) = unpacked("d_2node_4096_1802");
    let journals = json(&image, Some(Part::Journals));
    let number = journals[1]["ino"].as_u64().expect("a number");
    let file = File::options().write(true).open(&image).expect("the file");
    file.write_all_at(&[0; 4], number * 4096).expect("a file");
    let flaw = format!("block {number}: this is not a gfs2 metadata block");
    let (shown, error) = failed(&image, Some(Part::Journals), true);
    let journals: Value = serde_json::from_str(&shown).expect("JSON");
    assert_eq!(
        (&journals[0]["state"], &journals[1]["state"]),
        (&"dirty".into(), &"damaged".into())
    );
    assert!(error.ends_with(&flaw), "{error}");
    let (shown, error) = failed(&image, None, false);
    assert!(shown.contains("2; dirty: 0; damaged: 1"), "{shown}");
    assert!(
        error.contains("without a replay") && error.ends_with(&flaw),
        "{error}"
    );
}
