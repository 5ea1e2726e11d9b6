//! Tests file features (ACLs, extended attributes, holes, flags, times, quotas) on FUSE mounts of a shared volume,
//! mostly by setting them on one node and checking them on the other. A *stage* is a test cluster.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, chown};
use std::path::Path;
use std::time::{Duration, SystemTime};

use glockwork_testing::effort::is_long;
use glockwork_testing::needs::has_installed;
use glockwork_testing::seeds;
use glockwork_testing::wait::until;
use rand::rngs::StdRng;
use rand::{Rng, RngCore, SeedableRng};
use rustix::fs::{
    self as sys, AtFlags, CWD, FallocateFlags, FileType, IFlags, Mode, OFlags, RenameFlags,
    SeekFrom, StatxFlags, XattrFlags,
};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::stage::{Mounted, Plan, Stage, run, succeeds};

const MIB: u64 = 1 << 20;
const KEEP: FallocateFlags = FallocateFlags::KEEP_SIZE;
const PUNCH: FallocateFlags = FallocateFlags::PUNCH_HOLE.union(KEEP);

/// Runs a test on two mounts of a volume with about 38 MiB of space, and then checks the volume.
fn on_pair(test: impl FnOnce(&Stage, &Mounted, &Mounted)) {
    let Some(stage) = Stage::small() else { return };
    let mounts = stage.pair(&[]);
    test(&stage, &mounts[0], &mounts[1]);
    stage.finish(mounts);
}

fn open(path: impl AsRef<Path>) -> File {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
    sys::open(path.as_ref(), flags, Mode::from(0o644))
        .unwrap()
        .into()
}

fn stat(mount: &Mounted, name: &str) -> fs::Metadata {
    fs::symlink_metadata(mount.path(name)).unwrap()
}

fn errno<T>(result: io::Result<T>) -> Option<Errno> {
    Errno::from_io_error(&result.err()?)
}

/// Writes until a write fails, and returns its error.
fn fill(mut file: File) -> Option<Errno> {
    let bytes = vec![0xee; 128 << 10];
    std::iter::repeat_with(|| file.write_all(&bytes)).find_map(errno)
}

#[test]
fn access_lists_are_inherited_enforced_and_follow_the_mode() {
    if !has_installed("acl", "setfacl") {
        return;
    }
    on_pair(|stage, one, other| {
        let list = |name: &str| {
            stage.sh(
                &other.dir,
                &format!("getfacl -cnE {name} | xargs printf '%s '"),
            )
        };
        let reads = || {
            let script = "setpriv --reuid 7 --regid 7 --clear-groups cat d/f || echo no";
            stage.sh(&other.dir, script).is_empty()
        };
        stage.sh(&one.dir, "mkdir -m 2755 d; chgrp 9 d; setfacl -dm u:7:rwx,o::- d; umask 077; touch d/f plain; mkdir d/d");
        assert_eq!(stat(other, "plain").mode(), 0o100_600);
        assert_eq!(
            list("d/f"),
            "user::rw- user:7:rwx group::r-x mask::rw- other::--- "
        );
        assert!(list("d/d").contains("default:user:7:rwx"));
        assert_eq!(
            (stat(other, "d/d").mode(), stat(other, "d/f").gid()),
            (0o42_770, 9)
        );
        assert!(reads());
        stage.sh(&one.dir, "chmod 710 d/f");
        assert_eq!(
            list("d/f"),
            "user::rwx user:7:rwx group::r-x mask::--x other::--- "
        );
        assert!(!reads());
        stage.sh(&one.dir, "setfacl -b d/f; setfacl -k d/d");
        assert_eq!(sys::listxattr(other.path("d/f"), &mut [0_u8; 99]), Ok(0));
        assert!(!list("d/d").contains("default"));
        stage.sh(&one.dir, "setfacl -m u:7:rwx plain; chmod ug+s plain");
        assert_eq!(stat(other, "plain").mode(), 0o106_670);
        stage.sh(
            &one.dir,
            "setpriv --reuid 7 --regid 7 --clear-groups sh -c 'echo >>plain'",
        );
        assert_eq!(stat(other, "plain").mode(), 0o100_670);
    });
}

#[test]
fn attributes_special_files_and_renames_reach_the_other_node() {
    on_pair(|_, one, other| {
        fs::write(one.path("f"), "f").unwrap();
        let set = |name, value: &[u8], flags| sys::setxattr(one.path("f"), name, value, flags);
        let get = |to: &mut [u8]| sys::getxattr(other.path("f"), "user.a", to);
        let (long, mut read) = (vec![7; 65_536], vec![0; 65_536]);
        assert_eq!(set("user.a", b"", XattrFlags::REPLACE), Err(Errno::NODATA));
        assert_eq!(set("user.a", &long, XattrFlags::CREATE), Ok(()));
        assert_eq!(set("user.a", b"", XattrFlags::CREATE), Err(Errno::EXIST));
        assert_eq!(set("odd.a", b"", XattrFlags::CREATE), Err(Errno::OPNOTSUPP));
        assert_eq!(get(&mut [0]), Err(Errno::RANGE));
        assert!(get(&mut read) == Ok(long.len()) && read == long);
        sys::removexattr(one.path("f"), "user.a").unwrap();
        assert_eq!(get(&mut read), Err(Errno::NODATA));

        let device = sys::makedev(300, 70_000);
        for (kind, device) in [
            (FileType::Fifo, 0),
            (FileType::Socket, 0),
            (FileType::BlockDevice, device),
            (FileType::CharacterDevice, device),
        ] {
            let name = format!("{kind:?}");
            sys::mknodat(CWD, one.path(&name), kind, Mode::empty(), device).unwrap();
            let found = stat(other, &name);
            assert_eq!((found.mode(), found.rdev()), (kind.as_raw_mode(), device));
        }

        fs::create_dir_all(one.path("d/e")).unwrap();
        let rename = |to, flags| sys::renameat_with(CWD, one.path("f"), CWD, one.path(to), flags);
        assert_eq!(rename("Fifo", RenameFlags::NOREPLACE), Err(Errno::EXIST));
        let flags = RenameFlags::WHITEOUT | RenameFlags::NOREPLACE;
        assert_eq!(rename("Fifo", flags), Err(Errno::EXIST));
        assert_eq!(rename("d/e", RenameFlags::EXCHANGE), Ok(()));
        assert_eq!(fs::read(other.path("d/e")).unwrap(), b"f");
        assert!(stat(other, "f").is_dir() && stat(other, "d").nlink() == 2);
    });
}

#[test]
fn a_temporary_file_gets_a_name_or_is_freed() {
    on_pair(|_, one, other| {
        let temporary = || {
            let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
            let file = File::from(sys::open(&one.dir, flags, Mode::RUSR).unwrap());
            file.write_all_at(&[7; 9000], 0).unwrap();
            assert_eq!(file.metadata().unwrap().nlink(), 0);
            file
        };
        let free = one.free_bytes();
        drop(temporary());
        until("the file is freed", || one.free_bytes() == free);
        let file = temporary();
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        sys::linkat(CWD, path, CWD, one.path("f"), AtFlags::SYMLINK_FOLLOW).unwrap();
        drop(file);
        assert!(fs::read(other.path("f")).unwrap() == [7; 9000]);
    });
}

#[test]
fn a_file_that_another_node_has_freed_does_not_come_back() {
    on_pair(|stage, one, other| {
        let free = one.free_bytes();
        stage.sh(&one.dir, "seq 9999 >f");
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let known = sys::open(other.path("f"), flags, Mode::empty()).unwrap();
        fs::remove_file(one.path("f")).unwrap();
        until("the file is freed", || one.free_bytes() == free);
        let read = fs::read(format!("/proc/self/fd/{}", known.as_raw_fd()));
        assert!(matches!(errno(read), Some(Errno::STALE | Errno::NOENT)));
    });
}

#[test]
fn data_and_holes_are_found_at_any_offset() {
    on_pair(|_, one, other| {
        let (file, seen) = (open(one.path("f")), open(other.path("f")));
        for at in [MIB, 1 << 47, (1 << 63) - MIB] {
            file.write_all_at(&[7; 5000], at).unwrap();
            assert_eq!(sys::seek(&seen, SeekFrom::Data(at / 2)), Ok(at));
            assert_eq!(sys::seek(&seen, SeekFrom::Hole(at)), Ok(at + 5000));
            sys::fallocate(&file, PUNCH, at + 1, 1).unwrap();
            file.set_len(at + 3).unwrap();
            file.set_len(at + 9000).unwrap();
            assert_eq!(
                sys::seek(&seen, SeekFrom::Data(at + 4096)),
                Err(Errno::NXIO)
            );
            let mut read = [1; 5];
            seen.read_exact_at(&mut read, at - 1).unwrap();
            assert_eq!(read, [0, 7, 0, 7, 0]);
        }
    });
}

#[test]
fn a_removed_files_space_is_reusable_at_once_and_reads_as_zeros() {
    on_pair(|stage, one, other| {
        let free = one.free_bytes();
        // A shell does the writing: if this process had the file open, another test's fork could delay its freeing.
        let said = stage.sh(
            &one.dir,
            "export LC_ALL=C; ! yes 2>&1 >big; ! mkdir a b c 2>&1 || exit 1",
        );
        assert!(
            said.starts_with("yes: standard output: No space left"),
            "{said}"
        );
        assert!(one.free_bytes() == 0 && stat(one, "big").len() > free - MIB);
        fs::remove_file(one.path("big")).unwrap();
        let file = open(one.path("f"));
        sys::fallocate(&file, KEEP, 0, free - MIB).unwrap();
        let bytes = || stat(other, "f").blocks() * 512;
        assert!(stat(other, "f").len() == 0 && bytes() > free - MIB);
        file.write_all_at(&[0], MIB + 5).unwrap();
        file.set_len(2 * MIB).unwrap();
        assert!(fs::read(other.path("f")).unwrap() == vec![0; 2 << 20]);
        assert_eq!(sys::fallocate(&file, KEEP, 0, 2 * free), Err(Errno::NOSPC));
        sys::fallocate(&file, PUNCH, 8 * MIB, 2 * free).unwrap();
        assert_eq!(bytes() / MIB, 8);
        file.set_len(2 * MIB).unwrap();
        assert_eq!(bytes() / MIB, 2);
        // The check of the volume must accept blocks past the end.
        sys::fallocate(&file, KEEP, 0, 3 * MIB).unwrap();
    });
}

#[test]
fn immutable_and_append_only_flags_also_bind_files_that_are_already_open() {
    on_pair(|_, one, other| {
        let path = other.path("f");
        fs::write(&path, [7; 9000]).unwrap();
        let (file, early) = (open(one.path("f")), open(&path));
        let append = || File::options().append(true).open(&path)?.write(b"more");
        for (flag, appending) in [
            (IFlags::IMMUTABLE, Some(Errno::PERM)),
            (IFlags::APPEND, None),
        ] {
            sys::ioctl_setflags(&file, flag).unwrap();
            assert_eq!(sys::ioctl_getflags(&early), Ok(flag));
            let refusals = [
                errno(early.write_at(b"x", 0)),
                errno(early.set_len(1)),
                sys::fallocate(&early, PUNCH, 0, 4096).err(),
                sys::fchmod(&early, Mode::RWXU).err(),
                errno(fs::remove_file(&path)),
                errno(File::options().write(true).open(&path)),
            ];
            assert_eq!(refusals, [Some(Errno::PERM); 6], "{flag:?}");
            assert_eq!(sys::fallocate(&early, KEEP, 0, MIB).err(), appending);
            assert_eq!(errno(append()), appending);
        }
        assert_eq!(
            sys::ioctl_setflags(&file, IFlags::TOPDIR),
            Err(Errno::INVAL)
        );
        sys::ioctl_setflags(File::open(&one.dir).unwrap(), IFlags::JOURNALING).unwrap();
        assert_eq!(
            sys::ioctl_getflags(open(other.path("g"))),
            Ok(IFlags::JOURNALING)
        );
    });
}

#[test]
fn changes_update_mtime_and_ctime_as_posix_requires() {
    on_pair(|_, one, other| {
        let file = open(one.path("f"));
        let times = || {
            let found =
                sys::statx(CWD, other.path("f"), AtFlags::empty(), StatxFlags::ALL).unwrap();
            [found.stx_mtime, found.stx_ctime].map(|time| (time.tv_sec, time.tv_nsec))
        };
        let check = |seconds: u32, modifies: bool, change: &dyn Fn()| {
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::new(seconds.into(), 5))
                .unwrap();
            let before = times();
            assert_eq!(before[0], (seconds.into(), 5));
            change();
            let after = times();
            assert_eq!(
                [after[0] != before[0], after[1] != before[1]],
                [modifies, true]
            );
        };
        check(1, true, &|| file.set_len(9000).unwrap());
        check(2, true, &|| sys::fallocate(&file, PUNCH, 1, 1).unwrap());
        check(3, true, &|| sys::fallocate(&file, KEEP, 0, 9000).unwrap());
        check(4, true, &|| file.write_all_at(b"x", 0).unwrap());
        check(u32::MAX, true, &|| file.write_all_at(b"x", 0).unwrap());
        check(5, false, &|| {
            fs::hard_link(one.path("f"), one.path("g")).unwrap()
        });
        check(6, false, &|| {
            fs::rename(one.path("g"), one.path("h")).unwrap()
        });
    });
}

#[test]
fn trimming_discards_only_free_blocks() {
    on_pair(|stage, one, other| {
        let kept = vec![7; 1 << 20];
        fs::write(other.path("kept"), &kept).unwrap();
        let free = one.free_bytes();
        stage.sh(&one.dir, "fallocate -l 8M gone; rm gone");
        until("the file is freed", || one.free_bytes() + 2 * MIB > free);
        let stored = || fs::metadata(&stage.volume).unwrap().blocks() * 512;
        let before = stored();
        stage.sh(&one.dir, "fstrim .; ! fstrim -o 1T .");
        assert!(stored() + 4 * MIB < before);
        assert!(fs::read(one.path("kept")).unwrap() == kept);
    });
}

#[test]
fn a_quota_refuses_blocks_until_a_file_is_removed() {
    let Some(stage) = Stage::small() else { return };
    let mount = stage.mount("one", &["--quota", "on"]);
    let mut limit = stage.dlm(&["node", "set-quota", "one", "--user", "7", "--limit", "1m"]);
    until("the node takes orders", || succeeds(&mut limit));
    for _ in 0..2 {
        let file = open(mount.path("f"));
        chown(mount.path("f"), Some(7), None).unwrap();
        assert_eq!(fill(file), Some(Errno::DQUOT));
        assert!((MIB / 2..MIB).contains(&stat(&mount, "f").len()));
        let allocated = sys::fallocate(open(mount.path("f")), KEEP, MIB, MIB);
        assert_eq!(allocated, Err(Errno::DQUOT));
        fs::remove_file(mount.path("f")).unwrap();
    }
    stage.finish([mount]);
}

#[test]
fn a_large_directory_lists_every_name_once_while_thousands_are_open() {
    let (count, size, watchdog_seconds) = if is_long() {
        (100_000, "1g", 3000)
    } else {
        (2000, "64m", 240)
    };
    let Some(stage) = Stage::with(Plan {
        size,
        watchdog_seconds,
        ..Plan::default()
    }) else {
        return;
    };
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
    let open_max = limit.current.unwrap_or(u64::MAX).min(20_000) as usize / 2;
    let mount = stage.mount("one", &["--alone"]);
    let dir = mount.path("d");
    fs::create_dir(&dir).unwrap();
    let names: Vec<String> = (0..count).map(|nth| format!("{nth:06}")).collect();
    let files = names.iter().map(|name| open(dir.join(name))).enumerate();
    let files: Vec<_> = files.filter(|(nth, _)| *nth < open_max).collect();
    for (_, file) in &files {
        file.write_all_at(&[7; 4096], 0).unwrap();
    }
    assert!(stage.sh(&dir, "ls").lines().eq(&names));
    drop(files);
    stage.finish([mount]);
    let mount = stage.mount("one", &["--alone"]);
    fs::remove_dir_all(&dir).unwrap();
    stage.finish([mount]);
}

#[test]
fn synced_changes_survive_a_killed_daemon() {
    let Some(stage) = Stage::small() else { return };
    let mount = stage.mount("one", &["--alone"]);
    stage.sh(
        &mount.dir,
        "seq 9999 >f; sync f; echo 0 1<>f; sync f; seq 9999 >g; mv g h; sync .",
    );
    mount.kill();
    let mount = stage.mount("one", &["--alone"]);
    // The commit of the directory includes the blocks of `h`, so their data must be there too.
    stage.sh(&mount.dir, "(echo 0; seq 2 9999) | cmp f; seq 9999 | cmp h");
    stage.finish([mount]);
}

/// Does the same random change to a file of the volume and to one outside it.
fn change(random: &mut StdRng, files: [&File; 2]) {
    let scale: u64 = [300, 5000, 70_000, 1_500_000][random.random_range(0..4)];
    let (at, len) = (
        random.random_range(0..2 * scale),
        random.random_range(1..scale),
    );
    let mut pattern = [0; 251];
    random.fill_bytes(&mut pattern);
    let bytes = &pattern.repeat(len as usize / pattern.len() + 1)[..len as usize];
    let kind = random.random_range(0..10);
    for file in files {
        match kind {
            0 => file.set_len(at.saturating_sub(300)).unwrap(),
            1 => sys::fallocate(file, PUNCH, at, len).unwrap(),
            2 => sys::fallocate(file, KEEP, at, len).unwrap(),
            3 => sys::fallocate(file, FallocateFlags::empty(), at, len).unwrap(),
            4 => {
                let (mut from, mut to) = (0, at + len);
                let end = len.min(file.metadata().unwrap().len());
                while let left @ 1.. = (end - from) as usize {
                    let copied =
                        sys::copy_file_range(file, Some(&mut from), file, Some(&mut to), left);
                    assert_ne!(copied.unwrap(), 0);
                }
            }
            _ => file.write_all_at(bytes, at).unwrap(),
        }
    }
}

#[test]
fn random_changes_give_the_same_bytes_as_on_the_hosts_filesystem() {
    let seed = seeds::one_or(std::process::id().into());
    let mut random = StdRng::seed_from_u64(seed);
    let rounds = if is_long() { 500 } else { 30 };
    let Some(stage) = Stage::small() else { return };
    let found = sys::statx(CWD, &stage.volume, AtFlags::empty(), StatxFlags::DIOALIGN).unwrap();
    let smallest = if found.stx_dio_offset_align == 512 {
        "512"
    } else {
        "4096"
    };
    for block in ["4096", smallest] {
        // A block that was never written must not look like a zeroed one.
        fs::write(&stage.volume, vec![0xee; 64 << 20]).unwrap();
        let mut mkfs = stage.fs_node(&["mkfs", "-q", "-O", "-K", "-j2", "-J8", "-b", block]);
        mkfs.args(["-t", &format!("test:b{block}")]);
        run(mkfs.arg(&stage.volume));
        let mounts = stage.pair(&[]);
        let model = open(stage.path("model"));
        model.set_len(0).unwrap();
        for round in 0..rounds {
            let file = open(mounts[round % 2].path("f"));
            for _ in 0..2 {
                let mut flags = IFlags::empty();
                flags.set(IFlags::JOURNALING, random.random_ratio(1, 5));
                sys::ioctl_setflags(&file, flags).unwrap();
                (0..5).for_each(|_| change(&mut random, [&file, &model]));
            }
            let expected = fs::read(stage.path("model")).unwrap();
            for mount in &mounts {
                assert!(
                    fs::read(mount.path("f")).unwrap() == expected,
                    "round {round}, blocks of {block}"
                );
            }
        }
        stage.finish(mounts);
    }
}

#[test]
fn an_append_only_file_refuses_explicit_times_and_fallocate_clears_set_id_bits() {
    let Some(stage) = Stage::new() else { return };
    let one = stage.mount("one", &[]);
    let script = "touch log grant; chattr +a log; touch log; touch -d 2001-01-01 log && exit 1
        chmod 6666 grant; setpriv --reuid 7 --regid 7 --clear-groups fallocate -l 9000 grant; stat -c %a grant";
    assert_eq!(stage.sh(&one.dir, script).trim(), "666");
    stage.finish([one]);
}
