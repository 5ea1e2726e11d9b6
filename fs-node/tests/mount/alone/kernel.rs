//! Mounts images that the kernel's gfs2 wrote, and compares their contents with a listing recorded under that kernel.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use glockwork_testing::effort::is_long;
use glockwork_testing::{gfs2_utils, recorded};
use ring::digest::{SHA256, digest};
use rustix::fs::{lgetxattr, llistxattr, statfs};
use serde_json::{Value, json};

use crate::stage::Stage;

#[test]
fn read_only() {
    mount_each(&["--read-only"], "d_jdata_512_1802_j2");
}

#[test]
fn alone() {
    mount_each(&["--alone", "-o", "noatime"], "d_orphan_4096_1802");
}

#[test]
fn in_a_cluster() {
    mount_each(&["-o", "noatime"], "d_trunc_1024_1802");
}

/// Mounts with `flags` and checks the image named `usual`, or every image in a long run.
fn mount_each(flags: &[&str], usual: &str) {
    let all = recorded::CLEAN.into_iter().chain(recorded::DIRTY);
    for name in all.filter(|&name| is_long() || name == usual) {
        let Some(stage) = Stage::new() else { return };
        println!("{name} {flags:?}");
        let (image, expected) = (recorded::image(name), recorded::expected(name));
        recorded::write(&image, &stage.volume);
        let mount = stage.mount("one", flags);
        compare_tree(&mount.dir, expected["entries"].as_array().unwrap());
        let free = statfs(&mount.dir).unwrap().f_bfree;
        mount.unmount();
        if flags == ["--read-only"] {
            // Unlike the kernel, a mount leaves out the reserve.
            let reserve = expected["statfs"]["blocks"].as_u64().unwrap() / 32;
            assert_eq!(free + reserve, expected["statfs"]["bfree"]);
            assert!(
                fs::read(&stage.volume).unwrap() == image,
                "the volume has changed"
            );
        } else if name != "d_2node_4096_1802" {
            // On that volume, the kernel itself has lost a block.
            let (status, said) = gfs2_utils::verdict(&stage.volume).unwrap();
            assert_eq!(status, 0, "{said}");
        }
    }
}

fn compare_tree(root: &Path, entries: &[Value]) {
    let (mut listed, mut known) = (BTreeSet::from([root.to_owned()]), BTreeSet::new());
    for entry in entries {
        let path = root.join(path_of(entry, "path").unwrap());
        compare_inode(&path, entry);
        if entry["type"] == "dir" {
            for child in fs::read_dir(&path).unwrap() {
                assert!(listed.insert(child.unwrap().path()), "twice in {path:?}");
            }
        }
        if entry.get("same_as").is_none() {
            assert_eq!(attributes(&path), entry["xattrs"], "{path:?}");
            assert_eq!(fs::read_link(&path).ok(), path_of(entry, "target"));
            compare_data(&path, entry);
        }
        known.insert(path);
    }
    assert_eq!(listed.symmetric_difference(&known).next(), None);
}

fn compare_inode(path: &Path, entry: &Value) {
    let inode = fs::symlink_metadata(path).unwrap_or_else(|error| panic!("{path:?}: {error}"));
    let kind = match inode.mode() & libc::S_IFMT {
        libc::S_IFDIR => "dir",
        libc::S_IFREG => "file",
        libc::S_IFLNK => "symlink",
        libc::S_IFCHR => "chr",
        libc::S_IFBLK => "blk",
        libc::S_IFIFO => "fifo",
        _ => "sock",
    };
    // The recorded kernel showed 0:0 for every device, whatever the volume said.
    let found = json!({
        "type": kind,
        "mode": format!("{:04o}", inode.mode() & 0o7777),
        "uid": inode.uid(),
        "gid": inode.gid(),
        "nlink": inode.nlink(),
        "size": inode.size(),
        "ino": inode.ino(),
        "blocks": inode.blocks(),
        "atime": [inode.atime(), inode.atime_nsec()],
        "mtime": [inode.mtime(), inode.mtime_nsec()],
        "ctime": [inode.ctime(), inode.ctime_nsec()],
    });
    for (key, found) in found.as_object().unwrap() {
        assert_eq!(found, entry.get(key).unwrap_or(found), "{key} of {path:?}");
    }
}

/// Compares the checksum of a whole file, or of each extent of a huge one.
fn compare_data(path: &Path, entry: &Value) {
    let whole = json!([0, entry["size"], entry["sha256"]]);
    let extents = entry["extents"].as_array().into_iter().flatten();
    for part in extents.chain([&whole]).filter(|part| part[2].is_string()) {
        let [offset, length] = [0, 1].map(|at| part[at].as_u64().unwrap());
        let mut bytes = vec![0; length as usize];
        let read = File::open(path).and_then(|file| file.read_exact_at(&mut bytes, offset));
        read.unwrap_or_else(|error| panic!("{path:?} at {offset}: {error}"));
        assert_eq!(sha256(&bytes), part[2], "{path:?} at {offset}");
    }
}

fn attributes(path: &Path) -> Value {
    let (mut names, mut value) = (vec![0_u8; 1 << 16], vec![0; 1 << 16]);
    let length = llistxattr(path, &mut names[..]).unwrap();
    let mut all = Value::Null;
    let names = names[..length].split(|&byte| byte == 0);
    for name in names.filter(|name| !name.is_empty()) {
        let key = String::from_utf8(name.into()).unwrap_or_else(|_| format!("hex:{}", hex(name)));
        all[key] = match lgetxattr(path, name, &mut value[..]).unwrap() {
            length @ ..=512 => json!(hex(&value[..length])),
            length => json!({ "len": length, "sha256": sha256(&value[..length]) }),
        };
    }
    all
}

fn path_of(entry: &Value, key: &str) -> Option<PathBuf> {
    let Some(hex) = entry[format!("{key}_hex")].as_str() else {
        return entry[key].as_str().map(PathBuf::from);
    };
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    Some(OsString::from_vec((0..hex.len()).step_by(2).map(byte).collect()).into())
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat()
}
