//! Serializes one file for `fs-node inspect tree --json`, as a program would see it on the mounted gfs2 volume.

use std::cell::RefCell;
use std::collections::BTreeMap;

use fs_core::gfs2::disk::{Dinode, DinodeFlags, FileType, Time};
use fs_core::gfs2::{Blocks, Error, attribute};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use super::content::{self, Ranges, WHOLE_BYTES_MAX};
use super::scan::{Dirent, Target, Visit};
use crate::inspect::View;
use crate::inspect::error::damage_text;
use crate::inspect::inode::type_name;
use crate::inspect::text::hex;
use crate::inspect::view::link_target;

/// Extended attribute values up to this size are shown whole, larger ones by length and checksum.
const VALUE_BYTES_MAX: usize = 512;

/// Maps inode flags to the bits of `FS_IOC_GETFLAGS`.
const FLAGS: [(DinodeFlags, u32); 7] = [
    (DinodeFlags::SYNC, 0x8),
    (DinodeFlags::IMMUTABLE, 0x10),
    (DinodeFlags::APPEND_ONLY, 0x20),
    (DinodeFlags::NO_ATIME, 0x80),
    (DinodeFlags::EXHASH, 0x1000),
    (DinodeFlags::JDATA, 0x4000),
    (DinodeFlags::TOP_DIRECTORY, 0x2_0000),
];

/// A file to serialize. Its extents are read during serialization.
pub(super) struct Entry<'a> {
    view: &'a View<'a>,
    visit: &'a Visit<'a>,
    attributes: Vec<(Vec<u8>, Value)>,
    target: Option<Vec<u8>>,
    /// Whether to compute checksums of the file's data.
    content: bool,
    sum: Option<String>,
    /// The first error found in the file. Final only after serialization.
    pub(super) error: RefCell<Option<Error>>,
}

/// The value of an extended attribute.
#[derive(Serialize)]
#[serde(untagged)]
enum Value {
    Whole(String),
    Large { len: usize, sha256: String },
}

impl Value {
    fn new(bytes: &[u8]) -> Self {
        match bytes.len() {
            0..=VALUE_BYTES_MAX => Self::Whole(hex(bytes)),
            len => Self::Large {
                len,
                sha256: content::sha256(bytes),
            },
        }
    }
}

fn attributes(blocks: &dyn Blocks, inode: &Dinode) -> Result<Vec<(Vec<u8>, Value)>, Error> {
    let all = attribute::list(blocks, inode)?.into_iter();
    let read = all.map(|attribute| {
        let value = attribute::value(blocks, inode, &attribute)?;
        Ok((attribute.full_name(), Value::new(&value)))
    });
    read.collect()
}

impl<'a> Entry<'a> {
    pub(super) fn new(view: &'a View<'a>, visit: &'a Visit<'a>, content: bool) -> Self {
        let mut entry = Self {
            view,
            visit,
            attributes: Vec::new(),
            target: None,
            content,
            sum: None,
            error: RefCell::new(visit.error.clone()),
        };
        let Target::Inode(inode) = &visit.target else {
            return entry;
        };
        let blocks = view.blocks;
        entry.attributes = entry
            .ok_or_record(attributes(blocks, inode))
            .unwrap_or_default();
        match inode.file_type() {
            Some(FileType::Link) => entry.target = entry.ok_or_record(link_target(blocks, inode)),
            Some(FileType::Regular) if content && inode.size <= WHOLE_BYTES_MAX => {
                entry.sum = entry.ok_or_record(content::of_file(blocks, inode));
            }
            _ => {}
        }
        entry
    }

    /// Returns the value that was read, or records the error if it is the first.
    fn ok_or_record<T>(&self, read: Result<T, Error>) -> Option<T> {
        match read {
            Ok(read) => Some(read),
            Err(error) => {
                self.error.borrow_mut().get_or_insert(error);
                None
            }
        }
    }

    fn inode<M: SerializeMap>(&self, inode: &Dinode, map: &mut M) -> Result<(), M::Error> {
        let geometry = self.view.superblock.geometry;
        let time = |time: Time| (time.seconds, time.nanoseconds);
        let kind = inode.file_type().expect("a decoded inode has a type");
        map.serialize_entry("type", type_name(kind))?;
        map.serialize_entry("mode", &format!("{:04o}", inode.mode & 0o7777))?;
        map.serialize_entry("uid", &inode.uid)?;
        map.serialize_entry("gid", &inode.gid)?;
        map.serialize_entry("nlink", &inode.links)?;
        map.serialize_entry("size", &inode.size)?;
        map.serialize_entry("ino", &inode.inum.address)?;
        // Blocks of 512 bytes, as in `struct stat`.
        map.serialize_entry("blocks", &(inode.blocks << (geometry.block_shift() - 9)))?;
        map.serialize_entry("blksize", &geometry.block_bytes())?;
        map.serialize_entry("mtime", &time(inode.modified))?;
        map.serialize_entry("ctime", &time(inode.changed))?;
        map.serialize_entry("atime", &time(inode.accessed))?;
        if !self.attributes.is_empty() {
            let name = |name: &[u8]| match str::from_utf8(name) {
                Ok(name) => name.to_owned(),
                Err(_) => format!("hex:{}", hex(name)),
            };
            let order = self.attributes.iter().map(|(bytes, _)| name(bytes));
            map.serialize_entry("xattr_order", &order.collect::<Vec<_>>())?;
            let sorted = self.attributes.iter().map(|(name, value)| (name, value));
            let sorted: BTreeMap<_, _> = sorted.collect();
            let sorted = sorted
                .into_iter()
                .map(|(bytes, value)| (name(bytes), value));
            map.serialize_entry("xattrs", &Pairs(sorted.collect()))?;
        }
        match kind {
            FileType::Regular => {
                map.serialize_entry("flags", &flags(inode))?;
                self.content(inode, map)
            }
            FileType::Directory => map.serialize_entry("flags", &flags(inode)),
            // Linux copies the device numbers only while the in-memory inode is new, which is before it reads the inode
            // from the volume. So it always shows 0:0. `inspect inode` prints the stored numbers.
            FileType::CharacterDevice | FileType::BlockDevice => {
                map.serialize_entry("rdev", &(0, 0))
            }
            FileType::Link => match &self.target {
                Some(target) => text(map, ["target", "target_hex"], target),
                None => Ok(()),
            },
            FileType::Fifo | FileType::Socket => Ok(()),
        }
    }

    fn content<M: SerializeMap>(&self, inode: &Dinode, map: &mut M) -> Result<(), M::Error> {
        if let Some(sum) = &self.sum {
            map.serialize_entry("sha256", sum)?;
        }
        let ranges = Ranges {
            blocks: self.view.blocks,
            inode,
            with_sums: self.content && inode.size > WHOLE_BYTES_MAX,
            error: &self.error,
        };
        map.serialize_entry("extents", &ranges)
    }
}

/// Formats an inode's flags as programs see them.
fn flags(inode: &Dinode) -> String {
    let mut flags = inode.flags;
    // A directory shows `INHERIT_JDATA` as `JDATA`. Its own `JDATA` flag is internal to gfs2.
    if inode.is_directory() {
        flags.set(
            DinodeFlags::JDATA,
            flags.contains(DinodeFlags::INHERIT_JDATA),
        );
    }
    let shown = FLAGS.iter().filter(|(flag, _)| flags.contains(*flag));
    format!("{:#x}", shown.fold(0, |bits, (_, shown)| bits | shown))
}

/// Writes `bytes` under the first key if they are UTF-8, otherwise in hexadecimal under the second.
fn text<M: SerializeMap>(map: &mut M, keys: [&str; 2], bytes: &[u8]) -> Result<(), M::Error> {
    match str::from_utf8(bytes) {
        Ok(text) => map.serialize_entry(keys[0], text),
        Err(_) => map.serialize_entry(keys[1], &hex(bytes)),
    }
}

fn serialize_dirent<M: SerializeMap>(map: &mut M, dirent: Dirent) -> Result<(), M::Error> {
    map.serialize_entry("dpos", &dirent.position)?;
    map.serialize_entry("doff", &dirent.next)?;
    map.serialize_entry("dino", &dirent.inode)?;
    map.serialize_entry("dtype", &dirent.kind)
}

const PATH: [&str; 2] = ["path", "path_hex"];

impl Serialize for Entry<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        text(&mut map, PATH, self.visit.path)?;
        if let Target::HardLink(path) = self.visit.target {
            map.serialize_entry("same_as", &Path(path))?;
        }
        if let Some(dirent) = self.visit.dirent {
            serialize_dirent(&mut map, dirent)?;
        }
        if let Target::Inode(inode) = &self.visit.target {
            self.inode(inode, &mut map)?;
        }
        if let Some(error) = &*self.error.borrow() {
            map.serialize_entry("error", &damage_text(error))?;
        }
        map.end()
    }
}

struct Path<'a>(&'a [u8]);

impl Serialize for Path<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        text(&mut map, PATH, self.0)?;
        map.end()
    }
}

/// A JSON object that keeps the order of its keys.
struct Pairs<'a>(Vec<(String, &'a Value)>);

impl Serialize for Pairs<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}
