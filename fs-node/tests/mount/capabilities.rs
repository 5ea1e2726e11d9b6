//! Changing a file's contents removes its capabilities, for any user and whichever node set them. A *site* is one
//! directory seen through two mounts, and a *side* selects the mount.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};

use rustix::fs::{self as sys, FallocateFlags, IFlags, XattrFlags};
use rustix::io::Errno;

use crate::site::{Site, on_two_mounts};
use crate::stage::has_root;

const NAME: &str = "security.capability";

/// A file with both set-ID bits.
const MODE: u32 = 0o6755;

/// A change: its name, whether the file is opened with `O_APPEND`, and the call.
type Change = (&'static str, bool, fn(&File));

const CHANGES: [Change; 7] = [
    ("overwrite", false, |file| {
        file.write_all_at(b"x", 0).unwrap()
    }),
    ("append", true, |mut file| file.write_all(b"x").unwrap()),
    ("shrink", false, |file| file.set_len(1).unwrap()),
    ("grow", false, |file| file.set_len(20_000).unwrap()),
    ("allocate", false, |file| {
        fallocate(file, FallocateFlags::empty())
    }),
    ("reserve", false, |file| {
        fallocate(file, FallocateFlags::KEEP_SIZE)
    }),
    ("punch", false, |file| {
        fallocate(file, FallocateFlags::KEEP_SIZE | FallocateFlags::PUNCH_HOLE)
    }),
];

fn fallocate(file: &File, flags: FallocateFlags) {
    sys::fallocate(file, flags, 0, 20_000).unwrap();
}

/// Opens a new file on side 0, and then gives it `CAP_NET_RAW` on the side `setter`.
fn capable(site: &Site<'_>, name: &str, appends: bool, setter: usize) -> File {
    let path = site.path(0, name);
    let mut options = File::options();
    options.create_new(true).write(true).append(appends);
    let mut file = options.open(&path).unwrap();
    // At a write the kernel notes that the file has no privileges, and it does not look again.
    file.write_all(&[1; 10_000]).unwrap();
    file.write_all(&[2]).unwrap();
    let path = site.path(setter, name);
    fs::set_permissions(&path, PermissionsExt::from_mode(MODE)).unwrap();
    // `struct vfs_cap_data` of revision 2.
    let value = [0x0200_0001_u32, 1 << 13, 0, 0, 0]
        .map(u32::to_le_bytes)
        .concat();
    sys::setxattr(&path, NAME, &value, XattrFlags::CREATE).unwrap();
    file
}

#[track_caller]
fn check_removed(site: &Site<'_>, name: &str) {
    for path in [0, 1].map(|side| site.path(side, name)) {
        let found = sys::getxattr(&path, NAME, &mut [0; 32]);
        assert_eq!(found, Err(Errno::NODATA), "{path:?}");
        assert_eq!(path.metadata().unwrap().mode() & 0o7777, MODE, "{path:?}");
    }
}

#[test]
fn a_change_by_root_removes_capabilities_and_keeps_the_set_id_bits() {
    if !has_root("only root may set capabilities") {
        return;
    }
    on_two_mounts(|site| {
        for setter in [0, 1] {
            for (name, appends, change) in CHANGES {
                let name = format!("{name} after side {setter}");
                change(&capable(site, &name, appends, setter));
                check_removed(site, &name);
            }
        }
        let mut file = capable(site, "append-only", true, 1);
        sys::ioctl_setflags(&file, IFlags::APPEND).unwrap();
        file.write_all(b"x").unwrap();
        check_removed(site, "append-only");
        assert_eq!(sys::ioctl_getflags(&file), Ok(IFlags::APPEND));
    });
}
