//! Finds the disk that contains a volume.
//!
//! A device name can change at any boot. The volume's UUID is not sufficient either, because a copy of the volume has
//! the same UUID, and so has each path of a multipath device. The search therefore uses both the UUID and the disk's
//! own ID, such as its WWID.
//!
//! It reads only disks with the expected ID, because reading another disk may hang, and because a virtual machine can
//! write any UUID to its own disk. A disk without an ID is accepted only under the device name that the operator gave.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use dlm_locks::Client;
use rustix::fs::{major, minor};

use crate::store::Store;

/// The kinds of ids, each with its file in a block device's directory in sysfs.
const IDS: [(&str, &str); 6] = [
    ("dm", "dm/uuid"),
    ("md", "md/uuid"),
    ("wwid", "wwid"),
    ("wwid", "device/wwid"),
    ("serial", "serial"),
    ("file", "loop/backing_file"),
];

/// What a volume's superblock says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    pub uuid: String,
    pub lockspace: String,
}

/// The operations on a disk's contents, which the filesystem implements.
pub trait Storage {
    fn label(&self, device: &Path) -> Result<Label>;
    /// Reads the volume's generation, as [`Generations::read`](super::Generations::read) does. If this returns `None`,
    /// an old copy of the volume is refused only at mount time.
    fn generation(&self, _device: &Path, _id: u64) -> Result<Option<u64>> {
        Ok(None)
    }
    /// Makes a volume unless the disk has other data, and only while the session has its lease.
    fn create(&self, device: &Path, journals: usize, client: &Client) -> Result<()>;
    fn has_reservations(&self, device: &Path) -> Result<bool>;
    /// Returns the reason if a disk of this kind cannot have persistent reservations.
    fn lacks_reservations(&self, device: &Path) -> Option<String>;
    /// Enables persistent reservations for a volume, or returns the reason why the disk does not support them.
    fn try_reservations(&self, device: &Path) -> Result<Result<(), String>>;
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Disk {
    pub(super) path: PathBuf,
    /// The device's number, or a file's filesystem and inode.
    number: (u64, u64),
    pub(super) id: Option<String>,
    /// For a multipath map, the ids of its paths.
    path_ids: Vec<String>,
    /// Whether another device is stacked on this device, or multipath is about to claim it.
    is_held: bool,
}

impl Disk {
    fn at(store: &Store, path: PathBuf) -> Option<Self> {
        let file = path.metadata().ok()?;
        if !file.file_type().is_block_device() {
            return file.is_file().then(|| Self {
                id: path
                    .canonicalize()
                    .ok()
                    .map(|real| format!("image {}", real.display())),
                path,
                number: (file.dev(), file.ino()),
                ..Self::default()
            });
        }
        let number = format!("{}:{}", major(file.rdev()), minor(file.rdev()));
        let sysfs = store.place(&format!("/sys/dev/block/{number}"));
        let mut disk = Self {
            path,
            number: (file.rdev(), 0),
            ..Self::in_sysfs(&sysfs)
        };
        let udev = fs::read_to_string(store.place(&format!("/run/udev/data/b{number}")));
        disk.is_held |= udev.is_ok_and(|text| text.contains("DM_MULTIPATH_DEVICE_PATH=1"));
        (text(&sysfs, "size").as_deref() != Some("0")).then_some(disk)
    }

    fn in_sysfs(sysfs: &Path) -> Self {
        let is_held = entries(sysfs.join("holders")).next().is_some();
        if let Some(part) = text(sysfs, "partition") {
            let whole = Self::in_sysfs(&sysfs.join(".."));
            let id = whole.id.map(|id| format!("{id} part{part}"));
            return Self {
                id,
                is_held: is_held || whole.is_held,
                ..Self::default()
            };
        }
        let id = IDS
            .iter()
            .find_map(|(kind, file)| Some(format!("{kind} {}", text(sysfs, file)?)));
        let below = entries(sysfs.join("slaves")).map(|one| Self::in_sysfs(&one));
        // multipath's UUIDs begin with "mpath-", and kpartx puts "partN-" before that.
        let path_ids = match id
            .as_ref()
            .and_then(|id| id.strip_prefix("dm ")?.split_once('-'))
        {
            Some(("mpath", _)) => below.filter_map(|path| path.id).collect(),
            Some((part, _)) if part.starts_with("part") => below
                .flat_map(|map| map.path_ids)
                .map(|id| format!("{id} {part}"))
                .collect(),
            _ => Vec::new(),
        };
        Self {
            id,
            path_ids,
            is_held,
            ..Self::default()
        }
    }

    pub(super) fn has_id(&self, id: &String) -> bool {
        self.id.as_ref() == Some(id) || self.path_ids.contains(id)
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

/// This host's disks, each under one name.
pub(super) struct Disks {
    /// The disk that the operator has named, if it exists.
    pub(super) named: Option<Disk>,
    pub(super) all: Vec<Disk>,
}

impl Disks {
    /// Lists the block devices. `further` are the devices of other mounts, which may be image files.
    pub(super) fn scan(store: &Store, named: &str, further: impl Iterator<Item = String>) -> Self {
        // Skip CD and floppy drives, because opening them starts the drive's mechanics. /dev also has links to open
        // files and to memory, so consider only block devices.
        let is_drive = |path: &Path| {
            ["/dev/sr", "/dev/fd"].iter().any(|start| {
                path.canonicalize()
                    .is_ok_and(|real| real.to_string_lossy().starts_with(start))
            })
        };
        let devices = entries(store.place("/dev")).filter(|path| {
            path.metadata()
                .is_ok_and(|it| it.file_type().is_block_device())
                && !is_drive(path)
        });
        let paths = [store.place(named)]
            .into_iter()
            .chain(further.map(|path| store.place(&path)))
            .chain(entries(store.place("/dev/mapper")))
            .chain(devices);
        let mut seen = BTreeSet::new();
        let all = paths
            .filter_map(|path| Disk::at(store, path))
            .filter(|disk| seen.insert(disk.number));
        Self {
            all: all.collect(),
            named: Disk::at(store, store.place(named)),
        }
    }

    /// Returns the named disk, or its multipath map if the disk is a path of a multipath device.
    pub(super) fn usable(&self, name: &str) -> Result<&Disk> {
        let Some(named) = &self.named else {
            bail!(
                "{name}: there is no such disk; attach the shared disk, or name it as lsblk does"
            );
        };
        let is_map = |map: &&Disk| {
            named
                .id
                .as_ref()
                .is_some_and(|id| map.path_ids.contains(id))
        };
        match self.all.iter().find(is_map).unwrap_or(named) {
            disk if !disk.is_held => Ok(disk),
            _ => bail!(
                "{name} is part of another device, such as a multipath map; name that one, as lsblk shows it"
            ),
        }
    }

    /// Finds the one disk with this id that has the volume.
    pub(super) fn find(
        &self,
        uuid: &str,
        id: Option<&String>,
        uuid_on: impl Fn(&Path) -> Option<String>,
    ) -> Result<&Disk> {
        let is_named = |disk: &Disk| self.named.as_ref() == Some(disk);
        let possible = self.all.iter().filter(|disk| {
            !disk.is_held && id.map_or_else(|| is_named(disk), |id| disk.has_id(id))
        });
        let mut found = Vec::from_iter(
            possible.filter(|disk| uuid_on(&disk.path).is_some_and(|its| its == uuid)),
        );
        if found.iter().any(|disk| !disk.path_ids.is_empty()) {
            found.retain(|disk| !disk.path_ids.is_empty());
        }
        // Devices with one WWID or one backing file are one disk.
        let is_certain = id.is_some_and(|id| id.starts_with("wwid ") || id.starts_with("file "));
        let named = self.named.as_ref().and_then(|disk| {
            Some((
                disk.path.display(),
                found.is_empty().then(|| uuid_on(&disk.path))??,
            ))
        });
        match (&found[..], named) {
            ([one], _) => Ok(one),
            ([first, ..], _) if is_named(first) && is_certain => Ok(first),
            ([one, other, ..], _) => bail!(
                "both {} and {} have the volume {uuid}; detach the copy, or set up multipath if they are one disk",
                one.path.display(),
                other.path.display()
            ),
            ([], Some((name, its))) if its == uuid => bail!(
                "{name} has the volume {uuid}, but may be a copy or one path of its disk; attach that disk, or repeat \
                 fs-node add if the volume has moved"
            ),
            ([], Some((name, _))) => bail!(
                "no disk has the volume {uuid}; attach it, or name its disk in fs-node add. To use the other volume on \
                 {name}, use fs-node add --replace"
            ),
            ([], None) => bail!(
                "no disk has the volume {uuid}; attach it, or repeat fs-node add if it has moved"
            ),
        }
    }
}

/// Reads a file of sysfs. Kernels differ in the spaces within a WWID.
fn text(directory: &Path, name: &str) -> Option<String> {
    let text = fs::read_to_string(directory.join(name)).ok()?;
    Some(String::from_iter(
        text.replace("\\0", "").split_whitespace(),
    ))
    .filter(|text| !text.is_empty())
}

fn entries(directory: PathBuf) -> impl Iterator<Item = PathBuf> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten();
    BTreeSet::from_iter(all.map(|entry| entry.path())).into_iter()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Describes the named devices of a host on which `map` has the paths `sda` and `sdb`. The operator has named the
    /// first device.
    fn disks(names: &str) -> Disks {
        let sysfs = tempfile::tempdir().unwrap();
        let place = |path: &str| {
            let path = sysfs.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        };
        for (file, text) in [
            ("sda/device/wwid", "naa.1\n"),
            ("sda/1/partition", "1\n"),
            ("sdb/device/wwid", "naa.1\n"),
            ("copy/device/wwid", "naa.2\n"),
            ("map/dm/uuid", "mpath-31\n"),
            ("map1/dm/uuid", "part1-mpath-31\n"),
        ] {
            fs::write(place(file), text).unwrap();
        }
        for (upper, lower) in [("map", "sda"), ("map", "sdb"), ("map1", "map")] {
            if names.contains(upper) {
                symlink(place(lower), place(&format!("{upper}/slaves/{lower}"))).unwrap();
                symlink(place(upper), place(&format!("{lower}/holders/{upper}"))).unwrap();
            }
        }
        let all = Vec::from_iter(names.split(' ').map(|name| Disk {
            path: name.into(),
            ..Disk::in_sysfs(&place(name))
        }));
        Disks {
            named: all.first().cloned(),
            all,
        }
    }

    #[test]
    fn a_volume_is_found_on_its_map_and_never_on_a_path_or_a_copy() {
        let uuid_on = |path: &Path| {
            Some(
                if path == Path::new("other") {
                    "theirs"
                } else {
                    "ours"
                }
                .into(),
            )
        };
        for (names, id, expected) in [
            ("sda sdb copy map", Some("dm mpath-31"), Ok("map")),
            ("sda sdb map", Some("wwid naa.1"), Ok("map")),
            ("sda/1 map1", Some("wwid naa.1 part1"), Ok("map1")),
            ("sda sdb", Some("dm mpath-31"), Err("one path")),
            ("sda sdb", Some("wwid naa.1"), Ok("sda")),
            ("copy sda", Some("wwid naa.1"), Ok("sda")),
            ("copy", Some("wwid naa.1"), Err("may be a copy")),
            ("other vda", None, Err("the other volume")),
            ("vda vdb", None, Ok("vda")),
            ("other", None, Err("the other volume")),
        ] {
            match (
                disks(names).find("ours", id.map(String::from).as_ref(), uuid_on),
                expected,
            ) {
                (Ok(disk), Ok(name)) if disk.path == Path::new(name) => {}
                (Err(said), Err(why)) if said.to_string().contains(why) => {}
                (found, _) => panic!("{names}: {found:?}"),
            }
        }
        assert_eq!(
            disks("sdb sda map").usable("sdb").unwrap().path,
            Path::new("map")
        );
        assert!(disks("sda/1 map").usable("sda1").is_err());
    }
}
